package nodeagent

import (
	"context"
	"errors"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/wire"
	"fermata/protocol/api"
)

// TraceFrames reports the frames that this node's guests send into a network, until ctx ends. If
// the node has no guest on that network, it reports nothing.
func (a *Agent) TraceFrames(ctx context.Context, req *api.TraceRequest, send func(*api.TraceChunk) error) error {
	err := a.wire.Plane.Trace(ctx, req.GetCluster(), req.GetNetwork(), func(events []fabric.Traced, lost uint64) error {
		chunk := &api.TraceChunk{Node: a.cfg.Name, Lost: lost}
		for _, e := range events {
			if e.Struck != "" && !req.GetStruck() {
				continue
			}
			chunk.Frames = append(chunk.Frames, &api.TracedFrame{
				UnixNs: e.At.UnixNano(), Guest: e.NIC.Guest, Nic: e.NIC.NIC, Mac: e.MAC, Epoch: e.Epoch, Data: e.Data, Point: e.Point,
				Struck: e.Struck,
			})
		}
		return send(chunk)
	})
	if errors.Is(err, fabric.ErrUnknownNetwork) {
		<-ctx.Done()
		return nil
	}
	return wire.Fault(err)
}
