// Package relay forwards the call Attach to the node of a guest, and ends it with the incarnation of the guest's
// cluster. Every coordinator relays, whether it leads or not. Package job decides who may call.
package relay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/nodeconn"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// openTime limits how long a node may take to connect to a guest. The node itself gives up after 10 s.
const openTime = 15 * time.Second

// Relay serves the call Attach.
//
// Concurrency: safe for use by several goroutines.
type Relay struct {
	store store.Store    // immutable
	nodes *nodeconn.Pool // immutable

	mu      sync.Mutex
	watches map[incarnation]*watch // guarded by mu
}

// New returns a Relay.
func New(s store.Store, nodes *nodeconn.Pool) *Relay {
	return &Relay{store: s, nodes: nodes, watches: map[incarnation]*watch{}}
}

// Attach serves one call.
func (r *Relay) Attach(caller attach.Stream) error {
	target, err := attach.Target(caller)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(caller.Context())
	defer cancel(nil)
	node, err := r.locate(ctx, target)
	if err != nil {
		return err
	}
	inc := incarnation{cluster: target.GetCluster(), since: target.GetEpoch()}
	leave, err := r.join(inc, cancel)
	if err != nil {
		return err
	}
	defer leave()
	err = r.forward(ctx, cancel, caller, node, target)
	if err == nil {
		return nil
	}
	// The node loses the guest before the watch notices why.
	if over := r.over(caller.Context(), inc); over != nil {
		return over
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// locate returns the node of the target's guest, and sets the target's epoch.
func (r *Relay) locate(ctx context.Context, target *api.AttachTarget) (*api.NodeInfo, error) {
	cluster, guest := target.GetCluster(), target.GetGuest()
	if err := errors.Join(store.CheckName("cluster", cluster), store.CheckName("guest", guest)); err != nil {
		return nil, err
	}
	rec, err := r.store.Cluster(ctx, cluster)
	if err != nil {
		return nil, err
	}
	if rec.Waits() {
		return nil, fault.WithHint(fault.New(fault.Unavailable, "cluster %s is waiting, because node %s was drained",
			cluster, rec.Waiting.Node), "fermata cluster show "+cluster+" says why it does not go on")
	}
	switch state := life.Of(rec); {
	case state.Up():
	case state == life.Starting:
		return nil, fault.WithHint(fault.New(fault.Unavailable, "cluster %s is starting", cluster),
			"wait for it with fermata cluster wait "+cluster)
	default:
		return nil, fault.WithHint(fault.New(fault.Invalid, "cluster %s is %s", cluster, status.Word(rec.State)),
			"start or restart it first")
	}
	node, assigned := rec.Assignments[guest]
	if !assigned {
		return nil, fault.WithHint(fault.New(fault.NotFound, "cluster %s has no guest %s", cluster, guest),
			text.DidYouMean(guest, slices.Sorted(maps.Keys(rec.Assignments))))
	}
	target.Epoch = rec.Since
	return inventory.Lookup(ctx, r.store, node)
}

// forward copies messages between the caller and the node until the node ends its call.
func (r *Relay) forward(
	ctx context.Context, cancel context.CancelCauseFunc, caller attach.Stream, node *api.NodeInfo, to *api.AttachTarget,
) error {
	client, err := r.nodes.Client(node.GetName(), node.GetAddress())
	if err != nil {
		return err
	}
	silent := time.AfterFunc(openTime, func() {
		cancel(fault.New(fault.Unavailable, "node %s has not answered for %s", node.GetName(), openTime))
	})
	defer silent.Stop()
	agent, err := client.AttachGuest(ctx)
	if err != nil {
		return fmt.Errorf("node %s: %w", node.GetName(), err)
	}
	go func() { // only the end of the handler interrupts Next
		req, err := &api.AttachRequest{Target: to}, error(nil)
		for err == nil {
			if agent.Send(req) != nil {
				return // Recv has the reason
			}
			req, err = attach.Next(caller)
		}
		if errors.Is(err, io.EOF) {
			_ = agent.CloseSend() // it never fails
		} else {
			cancel(err)
		}
	}()
	for {
		reply, err := agent.Recv()
		silent.Stop()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return fmt.Errorf("node %s: %w", node.GetName(), err)
		case reply.GetEnd():
			// To the node, the end of a guest may look as if the guest had closed the connection.
			if over := r.over(ctx, incarnation{cluster: to.GetCluster(), since: to.GetEpoch()}); over != nil {
				return over
			}
		}
		if err := caller.Send(reply); err != nil {
			return err
		}
	}
}
