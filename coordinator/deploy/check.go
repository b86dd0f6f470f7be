package deploy

import (
	"cmp"
	"context"
	"errors"

	"google.golang.org/grpc"

	"fermata/coordinator/nodeconn"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// CheckError is the error of a check that has failed on some nodes.
type CheckError struct {
	ByPart []error // in the order of the parts; nil for those that were accepted
	all    error
}

func (e *CheckError) Error() string { return e.all.Error() }

func (e *CheckError) Unwrap() error { return e.all }

// Check asks every node whether it could create its part once the cluster's current guests
// are gone. If readData is set, the nodes also read and verify all images. Nothing is
// changed. Check asks all nodes even after a failure, so that the error lists every
// obstacle. That error is a *CheckError.
func (d *Deployer) Check(ctx context.Context, inc Incarnation, parts []Part, readData bool, progress func(*api.Event)) error {
	byNode := make(map[string]Part, len(parts))
	nodes := make([]Node, 0, len(parts))
	for _, p := range parts {
		byNode[p.Node.Name] = p
		nodes = append(nodes, p.Node)
	}
	errs := d.onEachNode(inc, nodes, StepCheck, func(n Node, client api.NodeClient) error {
		p, checked, total := byNode[n.Name], false, uint64(0)
		if err := p.checkAgent(inc); err != nil {
			return err
		}
		req := &api.CheckGuestsRequest{Create: requestFor(inc, p, peersOf(n, parts)), ReadData: readData, ReadOnce: inc.ReadsOnce}
		err := nodeconn.Follow(ctx, d.cfg.Create, func(ctx context.Context) (grpc.ServerStreamingClient[api.CheckGuestsUpdate], error) {
			return client.CheckGuests(ctx, req)
		}, func(u *api.CheckGuestsUpdate) {
			checked = checked || u.GetChecked()
			done := u.GetDoneBytes()
			if total = cmp.Or(u.GetTotalBytes(), total); checked { // the answer has no numbers
				done = total
			}
			progress(&api.Event{Step: StepCheck, Node: n.Name, DoneBytes: done, TotalBytes: total})
		})
		if err == nil && !checked {
			return fault.New(fault.Internal, "the node ended the check without an answer")
		}
		return err
	})
	if err := errors.Join(errs...); err != nil {
		return &CheckError{ByPart: errs, all: err}
	}
	return nil
}

// checkAgent refuses an agent that would take the image of a guest that has powered off for a damaged one.
// It also refuses one that would ignore the wish for lazy memory.
func (p Part) checkAgent(inc Incarnation) error {
	if inc.Memory == api.MemoryLoading_MEMORY_LOADING_LAZY && !p.Node.LoadsLazily {
		return fault.New(fault.Mismatch, "its agent is too old for lazy memory; upgrade it, or leave out --lazy")
	}
	for _, image := range p.Images {
		if image.GetPoweredOff() && !p.Node.LeavesOff {
			return fault.New(fault.Mismatch, "guest %s had powered off, which this agent is too old to restore; "+
				"upgrade it, or place the guest elsewhere with --on", image.GetGuest())
		}
	}
	return nil
}
