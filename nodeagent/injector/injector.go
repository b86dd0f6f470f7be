// Package injector breaks the guests of this node on purpose, and repairs them in time.
//
// A fault is an entry in the ledger of its cluster's incarnation. On the wire, it is a rule in the data plane, which
// keeps the deadline. Any other fault consists of one strike for each guest. A strike first says how it is undone, in
// its entry's file and to a sentry, and only then changes QEMU. So it is undone in any case:
//
//	the agent lives            it undoes the strike at the deadline, and dismisses the sentry
//	the agent dies or hangs    the sentry undoes it
//	another agent starts       it reads the ledger, replaces the sentry, and carries on
//	the incarnation ends       the strike is undone if the QEMU is kept, and forgotten otherwise
//
// Lock order (outermost first): the turn of the cluster, of an entry, and of a guest; Injector.mu, ledger.mu, entry.mu.
package injector

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/nodeagent/fencer"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/lazydisk"
	"fermata/nodeagent/wire"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
	"fermata/protocol/text"
)

// maxID bounds the ID of a fault, in bytes.
const maxID = 256

// Config holds what an Injector needs.
type Config struct {
	Host *guest.Host
	Wire *wire.Wire
	Lazy *lazydisk.Disks
}

// Injector does this node's part of injected faults.
//
// Concurrency: safe for use by several goroutines.
type Injector struct {
	Config // immutable

	mu      sync.Mutex
	ledgers map[string]*ledger // by cluster; guarded by mu
}

// New returns an Injector without faults. Load finds those of an earlier agent.
func New(cfg Config) *Injector { return &Injector{Config: cfg, ledgers: map[string]*ledger{}} }

// Begin does the node's part of a fault, or nothing. It is idempotent by the ID.
//
// On error: the fault has been undone. If it had struck a guest by then, the error says so, and Read lists it.
func (in *Injector) Begin(ctx context.Context, req *api.BeginFaultRequest) (*api.FaultState, error) {
	arrived := fencer.Now()
	if id := req.GetId(); id == "" || len(id) > maxID || text.Check(id) != nil {
		return nil, fault.New(fault.Invalid, "the ID of a fault must be a text of 1 to %d bytes", maxID)
	}
	if err := injection.Check(req.GetFault()); err != nil {
		return nil, err
	}
	c, leave, err := in.Host.Enter(ctx, req.GetCluster(), req.GetFence())
	if err != nil {
		return nil, err
	}
	leave = sync.OnceFunc(leave)
	defer leave()
	switch epoch := c.Record().Epoch; {
	case len(c.Residents()) == 0:
		return nil, fault.New(fault.NotFound, "cluster %s has no guests on node %s", c.Name, in.Host.Node)
	case epoch != req.GetEpoch() || !c.Running():
		return nil, fault.New(fault.Aborted, "cluster %s does not run in epoch %d on node %s; it was restarted or is "+
			"still starting", c.Name, req.GetEpoch(), in.Host.Node)
	}
	l := in.ledgerOf(c)
	for _, e := range l.all() {
		switch {
		case e.id == req.GetId():
			return e.repeated(req.GetFault())
		case e.yields(req.GetFault()): // it must not stand in the way of a fault that follows it at once
			_ = e.end(ctx) // its watch logs a failure
		}
	}
	e := l.newEntry(req, arrived)
	if err := e.plan(ctx, req); err != nil {
		return nil, in.Wire.Blame(c.Wired, err)
	}
	if req.GetCheckOnly() {
		return &api.FaultState{Id: e.id}, nil
	}
	if err := e.begin(ctx, req); err != nil {
		return nil, in.Wire.Blame(c.Wired, err)
	}
	leave() // other faults must not wait
	e.awaitLater(ctx)
	return proto.CloneOf(e.state.Load()), nil
}

// Read undoes the faults that req names. It returns the active faults of the cluster's incarnation and the newest of
// those that have ended, oldest first.
func (in *Injector) Read(ctx context.Context, req *api.ReadFaultsRequest) (*api.ReadFaultsReply, error) {
	c, err := in.Host.Fence(ctx, req.GetCluster(), req.GetFence())
	if err != nil {
		return nil, err
	}
	in.mu.Lock()
	l := in.ledgers[c.Name]
	in.mu.Unlock()
	reply := &api.ReadFaultsReply{}
	if l == nil {
		return reply, nil
	}
	entries := l.all()
	err = each(entries, func(e *entry) error {
		if slices.Contains(req.GetUndo(), e.id) {
			return e.end(ctx)
		}
		e.refresh(ctx)
		return nil
	})
	if err != nil {
		return nil, guest.MachineFault(err)
	}
	for _, e := range entries {
		if state := e.state.Load(); state != nil {
			reply.Faults = append(reply.Faults, proto.CloneOf(state))
		}
	}
	return reply, nil
}

// End ends and forgets all faults of a cluster, because its incarnation ends. It repairs the QEMUs of the guests in
// keep, but resumes none of them. It returns those that it could not repair, each with the reason. The caller must end
// the QEMUs of these and of all other guests.
//
// Preconditions: the caller has the cluster's turn.
func (in *Injector) End(ctx context.Context, c *guest.Cluster, keep []string) (spoilt map[string]error) {
	l := in.take(c)
	if l == nil {
		return nil
	}
	l.stopWatches()
	spoilt = map[string]error{}
	var mu sync.Mutex
	for _, e := range slices.Backward(l.all()) { // a later fault may be built on an earlier one
		e.abandon(ctx, keep, func(name string, err error) {
			mu.Lock()
			defer mu.Unlock()
			spoilt[name] = fmt.Errorf("its fault %s cannot be undone: %w", e.id, err)
		})
	}
	if err := in.Host.RemoveState(l.dir); err != nil { // the next agent ignores those of another incarnation
		in.Host.Log.Warn("cannot remove the records of faults", "cluster", c.Name, "error", err)
	}
	return spoilt
}

// Halt keeps the faults of a cluster from ending by themselves, because End is about to be called.
//
// Preconditions: the caller has the cluster's turn.
func (in *Injector) Halt(c *guest.Cluster) {
	in.mu.Lock()
	l := in.ledgers[c.Name]
	in.mu.Unlock()
	if l != nil {
		l.stopWatches()
	}
}

// Leave leaves the faults of a cluster to their sentries and to the next agent.
//
// Preconditions: the caller has the cluster's turn.
func (in *Injector) Leave(ctx context.Context, c *guest.Cluster) {
	if l := in.take(c); l != nil {
		for _, e := range l.all() {
			e.leave(ctx)
		}
		l.stopWatches()
	}
}

// ledgerOf returns the ledger of a cluster, which is new if there was none.
func (in *Injector) ledgerOf(c *guest.Cluster) *ledger {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.ledgers[c.Name] == nil {
		in.ledgers[c.Name] = newLedger(in, c)
	}
	return in.ledgers[c.Name]
}

// take removes the ledger of a cluster and returns it, or nil.
func (in *Injector) take(c *guest.Cluster) *ledger {
	in.mu.Lock()
	defer in.mu.Unlock()
	l := in.ledgers[c.Name]
	delete(in.ledgers, c.Name)
	return l
}

// dir returns the parent of the ledgers' directories.
func (in *Injector) dir() string { return filepath.Join(in.Host.StateDir, "faults") }

// each calls f for all items at once, and waits for all calls.
func each[T any](items []T, f func(T) error) error {
	errs := make([]error, len(items))
	var calls sync.WaitGroup
	for i, item := range items {
		calls.Go(func() { errs[i] = f(item) })
	}
	calls.Wait()
	return errors.Join(errs...)
}

func millis(ms uint64) time.Duration { return time.Duration(ms) * time.Millisecond }
