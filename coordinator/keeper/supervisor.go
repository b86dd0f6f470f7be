package keeper

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/recovery"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// supervisor brings one cluster from its observed state to its desired one, as far as its policy allows.
type supervisor struct {
	*Keeper
	cluster string

	noticed  time.Time // of the failure for which refusals counts
	refusals int       // restarts that have failed before they changed anything

	room roomSearch
}

// manyRefusals is the number of refused restarts after which operators are called. The tries go on.
const manyRefusals = 3

// look does one thing that is due, and returns when to look again.
func (s *supervisor) look(ctx context.Context) (next time.Time, err error) {
	c, err := s.Store.Cluster(ctx, s.cluster)
	if err != nil {
		return next, err
	}
	s.noteInterest(c) // before the nodes are read, so that no change is missed
	later := s.Clock.Now().Add(idle)
	sp, err := spec.Stored(c.Name, c.Spec)
	if err != nil || life.Of(c).Changing() {
		return later, nil // the watch reports a damaged record, and the end of an operation wakes us
	}
	if life.SeeksRoom(c) {
		return s.findRoom(ctx, c)
	}
	var f recovery.Failure
	if sp.Policies.Recovery.Mode != spec.RecoverNever || sp.Policies.Checkpoint.MTBF == spec.LearnMTBF {
		if f, err = s.observe(ctx, c); err != nil {
			return next, err
		}
	}
	now := s.Clock.Now()
	d := recovery.Decide(c, sp, f, now)
	decided, _ := life.Apply(c, life.NoteRecovery{Seen: c, Decided: d.Record}) // it fits the record that it names
	s.noteInterest(decided)
	switch err := s.note(ctx, c, sp, d.Record); {
	case errors.Is(err, life.ErrChanged):
		return now, nil
	case err != nil:
		return next, err
	case d.Restart:
		return now, s.restart(ctx, decided, sp)
	}
	return cmp.Or(d.Next, later), nil
}

// observe returns the failure of a cluster. It asks the nodes only if their registrations leave a doubt.
func (s *supervisor) observe(ctx context.Context, c store.Cluster) (recovery.Failure, error) {
	// A new leader knows no lost nodes yet, and must not conclude that a failure is over.
	if err := s.Nodes.AwaitVerdicts(ctx, c); err != nil {
		return recovery.Failure{}, err
	}
	infos, err := s.Store.NodesNamed(ctx, c.AssignedNodes())
	if err != nil {
		return recovery.Failure{}, err
	}
	f, sure := recovery.Observe(c, inventory.Registered(infos), s.Nodes.Lost)
	if sure || f.Causes != 0 {
		return f, nil
	}
	seen, err := s.Nodes.InventoryOf(ctx, c.AssignedNodes())
	if err != nil {
		return f, err
	}
	if f, sure = recovery.Observe(c, seen, s.Nodes.Lost); !sure && f.Causes == 0 {
		return f, errors.New("a node that has not reported its guests does not answer")
	}
	return f, nil
}

// note replaces the recovery record of a cluster, and tells operators what they must know. It returns
// life.ErrChanged if c is out of date.
func (s *supervisor) note(ctx context.Context, c store.Cluster, sp *spec.Spec, r store.Recovery) error {
	was := c.Recovery
	if r.Equal(was) {
		return nil
	}
	err := s.update(ctx, s.cluster, life.Change(life.NoteRecovery{Seen: c, Decided: r}))
	if err != nil || r.Phase == was.Phase {
		return err
	}
	s.Logger.Warn("the state of a cluster's recovery has changed", "cluster", s.cluster, "phase", r.Phase, "failure", r.Failure, "reason", r.Reason)
	var kind string
	switch {
	case r.Phase == store.Asked:
		kind = history.RecoveryNeeded
	case r.Phase == store.Abandoned && r.Attempts >= sp.Policies.Recovery.Attempts:
		kind = history.CrashLoop
	case r.Phase == store.Abandoned:
		kind = history.RecoveryAbandoned
	default:
		return nil
	}
	s.History.Record(&api.HistoryEntry{Kind: kind, Cluster: s.cluster, Text: fmt.Sprintf("%s; %s", r.Failure, r.Reason)})
	return nil
}

// restart tries once to restart the cluster, and notes why that has failed.
func (s *supervisor) restart(ctx context.Context, c store.Cluster, sp *spec.Spec) error {
	failure := s.Operations.Recover(ctx, c)
	if failure == nil || ctx.Err() != nil || fault.ClassOf(failure) == fault.Busy {
		return failure
	}
	s.Logger.Warn("automatic recovery failed", "cluster", s.cluster, "error", failure)
	attempts := c.Recovery.Attempts
	c, err := s.Store.Cluster(ctx, s.cluster)
	if err != nil {
		return err
	}
	r := recovery.Failed(c.Recovery, failure, s.Clock.Now())
	if r.Phase == store.Pending && r.Attempts == attempts {
		s.countRefusal(r)
	}
	return s.note(ctx, c, sp, r)
}

// countRefusal tells operators once about a recovery that is refused again and again.
func (s *supervisor) countRefusal(r store.Recovery) {
	if !s.noticed.Equal(r.Noticed) {
		s.noticed, s.refusals = r.Noticed, 0
	}
	if s.refusals++; s.refusals == manyRefusals {
		s.History.Record(&api.HistoryEntry{Kind: history.RecoveryNeeded, Cluster: s.cluster, Text: fmt.Sprintf(
			"%s; the restart was refused %d times, and is still being tried: %s", r.Failure, manyRefusals, r.Reason)})
	}
}
