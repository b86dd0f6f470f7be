package operation

import (
	"context"
	"errors"
	"sync"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// standstillPatience is how long guests stay paused for work that does not advance.
const standstillPatience = 5 * time.Minute

// standstill limits the work during which guests are paused.
//
// Concurrency: safe for use by several goroutines.
type standstill struct {
	deadline time.Time // zero: there is none; immutable

	mu    sync.Mutex
	timer *time.Timer         // ends the present work; nil: there is none; guarded by mu
	done  map[position]uint64 // bytes, as last reported; guarded by mu
}

// position is where progress is made.
type position struct{ step, node, guest string }

// noting returns p, but gives the work more time whenever it advances. Nodes also repeat their progress.
func (s *standstill) noting(p Progress) Progress {
	return func(e *api.Event) {
		at := position{e.GetStep(), e.GetNode(), e.GetGuest()}
		s.mu.Lock()
		if before, known := s.done[at]; s.timer != nil && (!known || e.GetDoneBytes() != before) {
			s.done[at] = e.GetDoneBytes()
			s.timer.Reset(standstillPatience)
		}
		s.mu.Unlock()
		p(e)
	}
}

// run runs work within the limits. If one of them ends it, the class of the error is deadline.
func (s *standstill) run(outer context.Context, work func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(outer)
	defer cancel(nil)
	if !s.deadline.IsZero() {
		late := time.AfterFunc(time.Until(s.deadline), func() { cancel(errors.New("its time is over")) })
		defer late.Stop()
	}
	s.watch(time.AfterFunc(standstillPatience, func() {
		cancel(errors.New("it has made no progress for " + standstillPatience.String()))
	}))
	defer s.watch(nil)
	err := work(ctx)
	if err == nil || ctx.Err() == nil || outer.Err() != nil || fault.ClassOf(err) == fault.Unknown {
		return err
	}
	if !errors.Is(err, context.Cause(ctx)) {
		err = errors.Join(context.Cause(ctx), err)
	}
	return fault.Wrap(fault.Deadline, err, "")
}

func (s *standstill) watch(timer *time.Timer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.timer != nil {
		s.timer.Stop()
	}
	s.timer, s.done = timer, map[position]uint64{}
}
