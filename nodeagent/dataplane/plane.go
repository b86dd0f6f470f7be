package dataplane

import (
	"context"
	"fmt"
	"os"
	"time"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fencer"
)

// Clusters implements Plane.
func (c *Client) Clusters() (map[string]uint64, error) {
	answer, _, err := c.call(context.Background(), request{Op: opClusters}, nil)
	return answer.Clusters, err
}

// ContinueCluster implements Plane.
func (c *Client) ContinueCluster(name string, since, epoch uint64) error {
	return c.do(request{Op: opContinue, Cluster: name, Since: since, Epoch: epoch})
}

// RemoveCluster implements Plane.
func (c *Client) RemoveCluster(name string) error { return c.do(request{Op: opRemove, Cluster: name}) }

// SetPeers implements Plane.
func (c *Client) SetPeers(cluster string, peers []fabric.Peer) error {
	return c.do(request{Op: opPeers, Cluster: cluster, Peers: peers})
}

// ClusterStats implements Plane.
func (c *Client) ClusterStats(cluster string) (fabric.ClusterStats, error) {
	answer, _, err := c.call(context.Background(), request{Op: opStats, Cluster: cluster}, nil)
	if err != nil || answer.Stats == nil {
		return fabric.ClusterStats{}, err
	}
	return *answer.Stats, nil
}

// Join implements Plane.
func (c *Client) Join(cfg fabric.PortConfig) error {
	r := request{Op: opJoin, Cluster: cfg.Cluster, Network: cfg.Network, Guest: cfg.Guest, NIC: cfg.NIC, MAC: cfg.MAC, Gated: cfg.Gated}
	files := []*os.File{cfg.FabricEnd, cfg.GuestEnd}
	if cfg.Kernel != nil {
		r.Op, r.Members, files = opJoinTap, cfg.Kernel.Peers, cfg.Kernel.Tap
	} else if cfg.FabricEnd == nil || cfg.GuestEnd == nil {
		return fmt.Errorf("attach nic %s/%s of cluster %s: one end of the socket pair is missing", cfg.Guest, cfg.NIC, cfg.Cluster)
	}
	// The call sends copies of the descriptors to the process.
	defer closeFiles(files)
	_, _, err := c.call(context.Background(), r, nil, files...)
	return err
}

// Leave implements Plane.
func (c *Client) Leave(cluster, guest string) error {
	return c.do(request{Op: opLeave, Cluster: cluster, Guest: guest})
}

// Belongs implements Plane.
func (c *Client) Belongs(cluster, guest string, p Process) error {
	return c.do(request{Op: opBelongs, Cluster: cluster, Guest: guest, PID: p.PID, Output: p.Output, OutputBytes: p.OutputBytes})
}

// Inject implements Plane.
func (c *Client) Inject(cluster string, nic fabric.PortKey, frames [][]byte) error {
	_, _, err := c.call(context.Background(), request{Op: opInject, Cluster: cluster, Guest: nic.Guest, NIC: nic.NIC}, fabric.EncodeFrames(frames))
	return err
}

// Refill implements Plane.
func (c *Client) Refill(ctx context.Context, cluster, guest string) error {
	_, _, err := c.call(ctx, request{Op: opRefill, Cluster: cluster, Guest: guest}, nil)
	return err
}

// AttachUplink implements Plane.
func (c *Client) AttachUplink(cfg fabric.UplinkConfig) error {
	defer cfg.Device.Close()
	device, ok := cfg.Device.(*os.File)
	if !ok {
		return fmt.Errorf("attach uplink of network %s of cluster %s: its device is not a file", cfg.Network, cfg.Cluster)
	}
	r := request{Op: opUplink, Cluster: cfg.Cluster, Network: cfg.Network, Outside: cfg.Outside, Gateway: cfg.Gateway}
	_, _, err := c.call(context.Background(), r, nil, device)
	return err
}

// Durable implements Plane. If the call fails, the held frames wait for the next checkpoint.
func (c *Client) Durable(cluster string, epoch uint64) {
	if err := c.do(request{Op: opDurable, Cluster: cluster, Epoch: epoch}); err != nil {
		c.cfg.Logger.Warn("cannot release held frames: they wait for the next checkpoint", "cluster", cluster, "epoch", epoch, "error", err)
	}
}

// Fence implements Plane.
func (c *Client) Fence(orders []fencer.Order) error {
	return c.do(request{Op: opFence, Orders: orders})
}

// Orders implements Plane.
func (c *Client) Orders() ([]fencer.Order, error) {
	answer, _, err := c.call(context.Background(), request{Op: opOrders}, nil)
	return answer.Orders, err
}

// BeginCut implements Plane.
func (c *Client) BeginCut(cluster string, epoch uint64, members []string, patience time.Duration) error {
	return c.do(request{Op: opBeginCut, Cluster: cluster, Epoch: epoch, Members: members, For: patience})
}

// Gate implements Plane.
func (c *Client) Gate(ctx context.Context, cluster, guest string, limit time.Duration) (early time.Duration, err error) {
	answer, _, err := c.call(ctx, request{Op: opGate, Cluster: cluster, Guest: guest, For: limit}, nil)
	return answer.Early, err
}

// Drain implements Plane.
func (c *Client) Drain(ctx context.Context, cluster, guest string, budget time.Duration) (undrained int, err error) {
	answer, _, err := c.call(ctx, request{Op: opDrain, Cluster: cluster, Guest: guest, For: budget}, nil)
	return answer.Count, err
}

// PassCut implements Plane.
func (c *Client) PassCut(ctx context.Context, cluster string, epoch uint64, guest string) error {
	_, _, err := c.call(ctx, request{Op: opPassCut, Cluster: cluster, Epoch: epoch, Guest: guest}, nil)
	return err
}

// Ungate implements Plane.
func (c *Client) Ungate(cluster, guest string) error {
	return c.do(request{Op: opUngate, Cluster: cluster, Guest: guest})
}

// SendMarkers implements Plane.
func (c *Client) SendMarkers(ctx context.Context, cluster string, epoch uint64) error {
	_, _, err := c.call(ctx, request{Op: opSendMarkers, Cluster: cluster, Epoch: epoch}, nil)
	return err
}

// WaitMarkers implements Plane.
func (c *Client) WaitMarkers(ctx context.Context, cluster string, epoch uint64) error {
	_, _, err := c.call(ctx, request{Op: opWaitMarkers, Cluster: cluster, Epoch: epoch}, nil)
	return err
}

// AwaitFlush implements Plane.
func (c *Client) AwaitFlush(ctx context.Context, cluster string, epoch uint64) (missing uint64, err error) {
	answer, _, err := c.call(ctx, request{Op: opAwaitFlush, Cluster: cluster, Epoch: epoch}, nil)
	return answer.Lost, err
}

// ChannelState implements Plane.
func (c *Client) ChannelState(ctx context.Context, cluster string, epoch uint64) (map[fabric.PortKey][][]byte, error) {
	answer, frames, err := c.call(ctx, request{Op: opChannelState, Cluster: cluster, Epoch: epoch}, nil)
	if err != nil {
		return nil, err
	}
	state := map[fabric.PortKey][][]byte{}
	for _, card := range answer.Cards {
		if card.Bytes < 0 || card.Bytes > len(frames) {
			return nil, fmt.Errorf("channel state of nic %s has %d bytes, but only %d are left: %w", card.PortKey, card.Bytes, len(frames), fabric.ErrMalformed)
		}
		if state[card.PortKey], err = fabric.DecodeFrames(frames[:card.Bytes]); err != nil {
			return nil, fmt.Errorf("channel state of nic %s: %w", card.PortKey, err)
		}
		frames = frames[card.Bytes:]
	}
	return state, nil
}

// EndCut implements Plane.
func (c *Client) EndCut(cluster string, epoch uint64) {
	if err := c.do(request{Op: opEndCut, Cluster: cluster, Epoch: epoch}); err != nil {
		c.cfg.Logger.Warn("cannot end a cut on the data plane", "cluster", cluster, "epoch", epoch, "error", err)
	}
}

// Trace implements Plane.
func (c *Client) Trace(ctx context.Context, cluster, network string, report func(events []fabric.Traced, lost uint64) error) error {
	a := c.session()
	if a == nil {
		return errGone()
	}
	conn, err := a.take(ctx)
	if err != nil {
		return err
	}
	defer conn.close() // ends the trace in the process
	release := context.AfterFunc(ctx, conn.close)
	defer release()
	answer, frames, err := exchange(ctx, conn, request{Op: opTrace, Cluster: cluster, Network: network}, nil)
	for err == nil && answer.More {
		var events []fabric.Traced
		if events, err = answer.traced(frames); err == nil {
			err = report(events, answer.Lost)
		}
		if err != nil {
			return err
		}
		answer = reply{}
		frames, err = conn.read(&answer)
	}
	switch {
	case ctx.Err() != nil:
		return nil
	case err != nil:
		return fmt.Errorf("trace network %s of cluster %s: %w", network, cluster, errGone())
	case answer.Error != nil:
		return answer.Error
	}
	return nil
}

// traced returns the events of a reply together with their frames.
func (r reply) traced(frames []byte) ([]fabric.Traced, error) {
	events := make([]fabric.Traced, len(r.Events))
	for i, e := range r.Events {
		if e.Bytes < 0 || e.Bytes > len(frames) {
			return nil, fmt.Errorf("traced frame of %d bytes, but only %d bytes are left: %w", e.Bytes, len(frames), fabric.ErrMalformed)
		}
		events[i] = e.Traced
		if !e.Point {
			events[i].Data = frames[:e.Bytes:e.Bytes]
		}
		frames = frames[e.Bytes:]
	}
	return events, nil
}
