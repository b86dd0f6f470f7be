package client

import (
	"context"
	"slices"
	"strings"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// faultPoll is the least time between two questions whether a fault has ended.
const faultPoll = 100 * time.Millisecond

// Wait returns a fault when it has ended, with its final hits. The end of ctx does not clear the fault.
//
// The error has class aborted if the fault has failed half way, or a rollback or stop has ended it. It has class
// unavailable if a node of the fault does not answer. The result is then the last that is known.
func (c *Client) Wait(ctx context.Context, in *api.Injection) (*api.Injection, error) {
	return WaitForFault(ctx, c.op, in)
}

// WaitForFault is Client.Wait for any connection to the coordinator.
func WaitForFault(ctx context.Context, op api.OperatorClient, in *api.Injection) (*api.Injection, error) {
	id, every := in.GetId(), max(faultPoll, time.Duration(in.GetFault().GetForMs())*time.Millisecond/1000)
	err := wait.Until(ctx, every, func() (bool, error) {
		all, err := op.ListInjections(ctx, &api.ListInjectionsRequest{Cluster: in.GetCluster()})
		if err != nil {
			return false, err
		}
		silent := all.GetSilent()
		i := slices.IndexFunc(all.GetInjections(), func(i *api.Injection) bool { return i.GetId() == id })
		if i >= 0 {
			in = all.GetInjections()[i]
			silent = in.GetUnknown()
		}
		switch {
		case i >= 0 && in.GetActive():
			return false, nil
		case len(silent) > 0:
			return false, fault.New(fault.Unavailable, "wait for fault %s: %s", id, silent[0])
		case i < 0:
			return false, fault.New(fault.Aborted, "fault %s has ended early: the cluster was rolled back or stopped", id)
		case len(in.GetFailures()) > 0:
			return false, fault.New(fault.Aborted, "fault %s has failed: %s", id, strings.Join(in.GetFailures(), "; "))
		}
		return true, nil
	})
	return in, err
}
