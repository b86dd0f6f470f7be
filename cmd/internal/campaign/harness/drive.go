package harness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/container/pid1/testimony"
	"fermata/protocol/wait"
)

// Begin draws what a trial runs, and runs its first command. from is the signature of the checkpoint if an exploration
// has kept that; the trial then continues what runs there. It must precede all faults, because the records of that
// checkpoint are only in memory.
func (s *Session) Begin(ctx context.Context, seed uint64, trial int, from outcome.Signature) {
	if s.doubt(s.survey(ctx, fmt.Sprint(seed, trial))) {
		return
	}
	drawn := drawScript(s.commands, seed)
	_, s.spoilt = from[killedKey]
	if _, s.continues = from[scriptKey]; s.continues {
		drawn.queue = nil
	} else if first := drawn.first; first.in != nil {
		// As with a campaign's setup, no fault is to undo what it has written.
		if s.doubt(s.complete(ctx, first)) || s.doubt(s.ask(ctx, testimony.Order{Sync: true})) {
			return
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if first.in.hasFailed(first.Command) { // the drivers would only fail, too
			return
		}
	}
	s.script = drawn
}

// complete runs a command once.
func (s *Session) complete(ctx context.Context, c command) error {
	var n testimony.Tally
	inTime := s.await(ctx, func() bool {
		if n = c.tally(); n.Begun() == 0 && c.in.ready() {
			c.start()
		}
		return n.Ended+n.Killed > 0 || c.in.ended
	})
	switch {
	case !inTime && n.Running > 0:
		return s.overdue(c)
	case n.Ended == 0:
		return fmt.Errorf("test command %s could not run to its end in %s", c.Command, c.in.name)
	}
	return nil
}

func (s *Session) overdue(c command) error {
	return fmt.Errorf("test command %s has not ended in %s within %s", c.Command, c.in.name, s.Timeout)
}

// Drive keeps starting drivers and anytime commands until stop is called. That returns the last time at which one was
// at work, or the zero time.
func (s *Session) Drive(ctx context.Context) (stop func() time.Time) {
	var worked time.Time
	if s.script == nil {
		return func() time.Time { return worked }
	}
	s.driven = cmp.Or(s.driven, time.Now())
	advance := func() {
		now := time.Now()
		s.script.advance(s.guests, s.Parallel, now)
		// Commands that are repeated are at work between their runs, too.
		repeats := s.script.singleton.in == nil
		if n := tally(s.script.isWork, s.guests...); n.Running > 0 || repeats && n.Begun() > 0 {
			worked = now
		}
	}
	s.locked(advance)
	ctx, cancel := context.WithCancel(ctx)
	var driving sync.WaitGroup
	driving.Go(func() {
		for wait.For(ctx, 2*tick) == nil {
			s.locked(advance)
		}
	})
	return func() time.Time {
		cancel()
		driving.Wait()
		s.locked(advance) // a fault may just have struck
		return worked
	}
}

// Finish ends the drivers, and runs the eventually or finally command. All faults must be over.
func (s *Session) Finish(ctx context.Context) {
	if s.script == nil || s.doubt(s.ask(ctx, testimony.Order{})) {
		return
	}
	last := s.script.last
	if last.Role() == testimony.Eventually {
		// In a slow guest, no driver may have got anywhere yet. One that never ends has had its time after this.
		s.await(ctx, func() bool {
			n := tally(testimony.Command.Drives, s.guests...)
			return n.Ended > 0 || n.Running == 0
		})
		s.doubt(s.ask(ctx, testimony.Order{KillDrivers: true}))
	}
	if s.doubt(s.awaitRest(ctx)) {
		return
	}
	s.collect(ctx)
	s.locked(func() {
		if last.Role() == testimony.Finally && s.hasLostDriver() {
			if last = s.script.instead; last.in == nil {
				s.doubt(fmt.Errorf("test command %s cannot run, because a fault has killed a driver", s.script.last.Command))
			}
		}
		if !s.hasWorked() {
			s.doubt(errors.New("no driver has run to its end, or has met an assertion"))
		}
	})
	if last.in != nil {
		s.doubt(s.complete(ctx, last))
	}
}

// hasWorked reports whether the load has done more than to start. It may only have waited for a connection, and then
// the last command has nothing to miss. It needs the lock.
func (s *Session) hasWorked() bool {
	isNew := func(e entry) bool {
		return (e.Kind == testimony.Held || e.Kind == testimony.Shown) && e.heard.After(s.driven)
	}
	return s.continues || slices.ContainsFunc(s.guests, func(g *guest) bool {
		n := tally(s.script.isWork, g)
		return n.Ended > 0 || n.Begun() > 0 && slices.ContainsFunc(g.ledger.entries, isNew)
	})
}

// hasLostDriver needs the lock.
func (s *Session) hasLostDriver() bool {
	return s.spoilt || tally(testimony.Command.Drives, s.guests...).Killed > 0
}

// awaitRest waits until no command runs.
func (s *Session) awaitRest(ctx context.Context) (err error) {
	s.await(ctx, func() bool {
		err = nil
		for _, g := range s.guests {
			for _, name := range slices.Sorted(maps.Keys(g.work)) {
				if c := (command{name, g}); c.tally().Running > 0 {
					err = s.overdue(c)
				}
			}
		}
		return err == nil
	})
	return err
}

// Drivers returns the guests that have a driver. Begin finds them.
func (s *Session) Drivers() (guests []string) {
	for _, c := range only(s.commands, testimony.Command.Drives) {
		guests = append(guests, c.in.name)
	}
	return slices.Compact(guests)
}
