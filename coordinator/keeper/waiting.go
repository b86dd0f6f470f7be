package keeper

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/record"
	"fermata/coordinator/recovery"
	"fermata/coordinator/store"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const (
	// roomPoll is the pause between two looks for room. Guests of other clusters free it without waking this one.
	roomPoll = 5 * time.Second
	// The pause after a restart that has failed although there was room doubles up to lastRoomRetry.
	firstRoomRetry = time.Second
	lastRoomRetry  = time.Minute
)

// roomSearch is what a supervisor remembers of the restarts of its waiting cluster.
type roomSearch struct {
	checkpoint uint64 // with which the cluster waits
	failures   int    // in a row
	retry      time.Time
}

// findRoom restarts a waiting cluster if it fits, and returns when to look again.
func (s *supervisor) findRoom(ctx context.Context, c store.Cluster) (time.Time, error) {
	if s.room.checkpoint != c.Waiting.Checkpoint {
		s.room = roomSearch{checkpoint: c.Waiting.Checkpoint}
	}
	if err := s.Operations.HasRoom(ctx, c); err != nil {
		s.room.failures, s.room.retry = 0, time.Time{}
		return s.Clock.Now().Add(roomPoll), s.noteWaiting(ctx, c, err)
	}
	if s.Clock.Now().Before(s.room.retry) { // the end of the failed restart has woken us
		return s.room.retry, nil
	}
	err := s.Operations.Continue(ctx, c)
	now := s.Clock.Now()
	switch {
	case err == nil, ctx.Err() != nil, fault.ClassOf(err) == fault.Busy:
		return now, err
	case errors.Is(err, tiers.ErrGoneWithNodes), s.awaitsHolder(c): // lost nodes may only be rebooting
		err = fault.WithHint(err, "a lost node may bring the checkpoint back; fermata restart "+c.Name+" gives it up")
	case errors.Is(err, recovery.ErrNoCheckpoint), fault.ClassOf(err) == fault.Corrupt:
		return now, s.endWaiting(ctx, c, err)
	}
	s.Logger.Warn("cannot restart a waiting cluster", "cluster", s.cluster, "error", err)
	s.room.retry = now.Add(min(firstRoomRetry<<min(s.room.failures, 8), lastRoomRetry))
	s.room.failures++
	return s.room.retry, s.noteWaiting(ctx, c, err)
}

// awaitsHolder reports whether a lost node may have parts of the checkpoint with which a cluster waits. They may be
// intact where the other copies are damaged.
func (s *supervisor) awaitsHolder(c store.Cluster) bool {
	_, transient := c.Tier.Find(c.Waiting.Checkpoint)
	return transient && slices.ContainsFunc(c.Holders(), func(node string) bool { return s.Nodes.Lost(node) != nil })
}

// changeWaiting applies an event of a wait, unless that wait is over.
func (s *supervisor) changeWaiting(ctx context.Context, e life.Event) error {
	if err := s.update(ctx, s.cluster, life.Change(e)); !errors.Is(err, life.ErrChanged) {
		return err
	}
	return nil
}

func (s *supervisor) noteWaiting(ctx context.Context, c store.Cluster, why error) error {
	reason := store.ClipReason(text.OneLine(why))
	if reason == c.Waiting.Reason {
		return nil
	}
	return s.changeWaiting(ctx, life.KeepWaiting{Checkpoint: c.Waiting.Checkpoint, Reason: reason})
}

// endWaiting ends a wait whose checkpoint is of no use.
func (s *supervisor) endWaiting(ctx context.Context, c store.Cluster, why error) error {
	reason := fmt.Sprintf("it cannot go on from %s, with which it has waited: %s",
		record.ID(c.Name, c.Waiting.Checkpoint), text.OneLine(why))
	s.History.Record(&api.HistoryEntry{Kind: history.RecoveryNeeded, Cluster: s.cluster, Text: reason})
	return s.changeWaiting(ctx, life.GiveUpWaiting{Checkpoint: c.Waiting.Checkpoint, Reason: reason})
}
