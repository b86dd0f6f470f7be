// Package duty is the frame for all that a leader does again and again without a command. It repeats the work, pauses
// after errors, and knows when each kind of work has last succeeded.
package duty

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jonboulle/clockwork"

	"fermata/protocol/fault"
)

// ErrDone ends a duty that has nothing left to do.
var ErrDone = errors.New("the duty is done")

// How long an attempt may take before it counts as hanging.
const (
	// Brief is for work that asks only the store or a directory.
	Brief = 5 * time.Minute
	// Lengthy is for work that moves data, or waits for other work that does. A round may store for as long.
	Lengthy = 24 * time.Hour
)

// Duty is one kind of work. Several may share a name, such as those of different clusters.
type Duty struct {
	Name string
	// Do does what is due, and returns when to call it again. Errors of class busy mean that it waits for its turn.
	Do    func(context.Context) (next time.Time, err error)
	Retry time.Duration // the shortest pause after an error
	Log   hclog.Logger

	Patience time.Duration // after which a call of Do counts as failing, although it goes on; default: Brief

	Wake  <-chan struct{}       // optional: ends a pause, unless that follows an error
	Await func(context.Context) // optional: returns when there is work, or the context has ended
	Clock clockwork.Clock       // of next; default: the system's
}

// Lasting marks the failure of a duty that has planned its next attempt itself, or has other work meanwhile. The duty
// counts as failing, but pauses as after a success. Lasting(nil) is nil.
func Lasting(err error) error {
	if err == nil {
		return nil
	}
	return lasting{err}
}

type lasting struct{ error }

func (l lasting) Unwrap() error { return l.error }

// IsLasting reports whether err comes from Lasting.
func IsLasting(err error) bool { return errors.As(err, new(lasting)) }

// Every returns the function Do for work with a fixed pause, by the system's clock.
func Every(pause time.Duration, work func(context.Context) error) func(context.Context) (time.Time, error) {
	return func(ctx context.Context) (time.Time, error) {
		err := work(ctx)
		return time.Now().Add(pause), err
	}
}

// State sums up the duties with one name.
type State struct {
	Name      string
	Succeeded time.Time // when one of them last did; zero: none has yet
	Failing   int       // how many of them have failed at their latest attempt, or hang in it
}

// Roster serves duties. Its zero value is ready.
//
// Concurrency: safe for use by several goroutines.
type Roster struct {
	mu     sync.Mutex
	states map[string]State // guarded by mu
}

// States returns those of all duties that have begun, sorted by name.
func (r *Roster) States() (all []State) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(r.states)) {
		all = append(all, r.states[name])
	}
	return all
}

func (r *Roster) update(name string, change func(*State)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.states == nil {
		r.states = map[string]State{}
	}
	s := r.states[name]
	s.Name = name
	change(&s)
	r.states[name] = s
}

// Serve does a duty until ctx ends, or Do returns ErrDone. An error that repeats itself is logged once.
func (r *Roster) Serve(ctx context.Context, d Duty) {
	if d.Clock == nil {
		d.Clock = clockwork.NewRealClock()
	}
	s := service{Duty: d, roster: r}
	s.setFailing(false)
	defer s.setFailing(false)
	for ctx.Err() == nil {
		if d.Await != nil {
			if d.Await(ctx); ctx.Err() != nil {
				return
			}
		}
		next, err := s.attempt(ctx)
		switch {
		case ctx.Err() != nil, errors.Is(err, ErrDone):
			return
		case err == nil:
			s.succeeded()
			s.sleep(ctx, d.Clock.Until(next), d.Wake)
		case IsLasting(err):
			s.failed(err)
			s.sleep(ctx, d.Clock.Until(next), d.Wake)
		default: // the end of our own work must not wake us before the work that we gave way to begins
			s.failed(err)
			s.sleep(ctx, max(d.Retry, d.Clock.Until(next)), nil)
		}
	}
}

// service is the state of one call of Serve.
type service struct {
	Duty
	roster  *Roster
	failing bool
	logged  string // the latest error since the last success
}

// attempt calls Do, and notes a failure if that hangs.
func (s *service) attempt(ctx context.Context) (time.Time, error) {
	patience, noted := cmp.Or(s.Patience, Brief), make(chan struct{})
	alarm := time.AfterFunc(patience, func() {
		defer close(noted)
		s.failed(fmt.Errorf("it has not ended within %s", patience))
	})
	defer func() {
		if !alarm.Stop() {
			<-noted
		}
	}()
	return s.Do(ctx)
}

func (s *service) succeeded() {
	s.logged = ""
	s.setFailing(false)
	s.roster.update(s.Name, func(state *State) { state.Succeeded = time.Now() })
}

func (s *service) failed(err error) {
	busy := fault.ClassOf(err) == fault.Busy
	switch s.setFailing(s.failing || !busy); {
	case err.Error() == s.logged:
	case busy:
		s.Log.Info("automatic work waits for its turn", "work", s.Name, "reason", err)
	default:
		s.Log.Warn("automatic work needs attention", "work", s.Name, "error", err)
	}
	s.logged = err.Error()
}

func (s *service) setFailing(failing bool) {
	s.roster.update(s.Name, func(state *State) {
		if s.failing {
			state.Failing--
		}
		if failing {
			state.Failing++
		}
	})
	s.failing = failing
}

func (s *service) sleep(ctx context.Context, d time.Duration, wake <-chan struct{}) {
	timer := s.Clock.NewTimer(d)
	defer timer.Stop()
	select {
	case <-wake:
	case <-timer.Chan():
	case <-ctx.Done():
	}
}
