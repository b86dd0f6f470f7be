package coordinatortest

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// The calls that inject faults into guests.
const (
	CheckFault Call = "BeginFault, check only"
	BeginFault Call = "BeginFault"
	ReadFaults Call = "ReadFaults"
)

// injected is a fault that does nothing to the guests, and has one hit.
type injected struct {
	req   *api.BeginFaultRequest
	until time.Time
}

func (i *injected) state() *api.FaultState {
	return &api.FaultState{Id: i.req.GetId(), Active: time.Now().Before(i.until), Hits: 1, Whole: i.req.GetWhole()}
}

// BeginFault implements api.NodeServer.
func (a *Agent) BeginFault(ctx context.Context, req *api.BeginFaultRequest) (*api.FaultState, error) {
	state, call := &api.FaultState{}, BeginFault
	if req.GetCheckOnly() {
		call = CheckFault
	}
	err := a.meet(ctx, call, func() error {
		a.mu.Lock()
		defer a.mu.Unlock()
		c, err := a.admit(req.GetCluster(), req.GetFence())
		if err != nil {
			return err
		}
		if len(c.guests) == 0 || c.epoch != req.GetEpoch() {
			return fault.New(fault.Aborted, "cluster %s does not run in epoch %d", req.GetCluster(), req.GetEpoch())
		}
		if i := slices.IndexFunc(c.injected, func(i *injected) bool { return i.req.GetId() == req.GetId() }); i >= 0 {
			state = c.injected[i].state()
		} else if !req.GetCheckOnly() {
			lasts := time.Duration(req.GetFault().GetForMs()) * time.Millisecond
			c.injected = append(c.injected, &injected{req: req, until: time.Now().Add(lasts)})
			state = c.injected[len(c.injected)-1].state()
			state.Active = lasts > 0
		}
		return nil
	})
	return state, err
}

// ReadFaults implements api.NodeServer.
func (a *Agent) ReadFaults(ctx context.Context, req *api.ReadFaultsRequest) (*api.ReadFaultsReply, error) {
	reply := &api.ReadFaultsReply{}
	err := a.meet(ctx, ReadFaults, func() error {
		a.mu.Lock()
		defer a.mu.Unlock()
		c, err := a.admit(req.GetCluster(), req.GetFence())
		if err != nil {
			return err
		}
		for _, i := range c.injected {
			if slices.Contains(req.GetUndo(), i.req.GetId()) {
				i.until = time.Time{}
			}
			reply.Faults = append(reply.Faults, i.state())
		}
		return nil
	})
	return reply, err
}

// ActiveFaults returns the requests of the faults that a cluster has on this node now.
func (a *Agent) ActiveFaults(cluster string) (active []*api.BeginFaultRequest) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c := a.clusters[cluster]; c != nil {
		for _, i := range c.injected {
			if i.state().GetActive() {
				active = append(active, proto.CloneOf(i.req))
			}
		}
	}
	return active
}
