package trial

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/protocol/api"
	"fermata/protocol/injection"
	"fermata/protocol/wait"
)

// callTime limits a call that must not end with the trial, because its effect has to be known.
const callTime = 30 * time.Second

// strike is a fault in the course of a trial. One goroutine at a time uses it.
type strike struct {
	scenario.Strike
	report outcome.Fault
	watch  *watch    // nil: it is timed, or cannot be injected
	sent   bool      // the coordinator may have injected it
	id     string    // empty: it has not said so
	begun  time.Time // when it said so
}

func newStrike(f scenario.Fault) *strike {
	s := &strike{report: outcome.Fault{Kind: f.Get("kind"), Text: f.String(), Settings: f}}
	var err error
	s.Strike, err = f.Strike()
	s.fail(err)
	return s
}

func (s *strike) fail(err error) {
	if err != nil && s.report.Problem == "" {
		s.report.Problem = oneLine(err.Error())
	}
}

func (s *strike) timed() bool { return s.When == nil && s.report.Problem == "" }

var errTooLate = errors.New("the load ended before it began")

// arm attaches to the consoles in which a fault waits for its pattern.
func (v *visit) arm(ctx context.Context, s *strike) {
	if s.When == nil || s.report.Problem != "" {
		return
	}
	guests, err := s.On.Resolve(v.Guests, s.Fault.GetSeed(), v.lookup(ctx, ""))
	if err == nil {
		ctx, cancel := context.WithTimeout(ctx, callTime)
		defer cancel()
		err = errors.Join(each(guests, func(g string) error { return v.attach(ctx, g, "") })...)
	}
	if s.fail(err); err == nil {
		s.watch = &watch{pattern: s.When, guests: guests, found: make(chan sighting, 1)}
	}
}

// await injects a fault when its pattern shows, unless window has ended by then.
func (v *visit) await(ctx, window context.Context, s *strike) {
	var seen sighting
	select {
	case seen = <-s.watch.found:
	case <-window.Done():
		if len(s.watch.found) == 0 {
			s.fail(errors.New("no console has shown its pattern"))
			return
		}
		seen = <-s.watch.found
	}
	v.note(seen.at, outcome.Event{Kind: outcome.ConsoleEvent, Guest: seen.guest, Text: oneLine(seen.line)})
	v.inject(ctx, s, seen.at, seen.guest)
}

// inject injects a fault at its time after from. match is the guest that has shown its pattern.
func (v *visit) inject(ctx context.Context, s *strike, from time.Time, match string) {
	if wait.For(ctx, time.Until(from.Add(s.At))) != nil || ctx.Err() != nil {
		s.fail(errTooLate)
		return
	}
	f, err := v.aim(s.Strike, v.lookup(ctx, match))
	if ctx.Err() != nil {
		err = errTooLate
	}
	if s.fail(err); err != nil {
		return
	}
	call, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTime)
	defer cancel()
	s.sent, s.report.Guests = true, f.GetGuests()
	injected, err := v.Operator.Inject(call, &api.InjectRequest{Cluster: v.Cluster, Fault: f})
	if s.fail(err); err != nil {
		return
	}
	if s.id, s.begun, s.report.Injected = injected.GetId(), time.Now(), true; f.GetAfterMs() == 0 {
		v.struck(s)
	}
}

// aim returns the fault with its guests.
func (s Stage) aim(strike scenario.Strike, lookup scenario.Lookup) (f *api.Fault, err error) {
	f = proto.CloneOf(strike.Fault)
	if strike.Guests != nil {
		if f.Guests, err = strike.Guests.Resolve(s.Guests, f.GetSeed(), lookup); err != nil {
			return nil, err
		}
	}
	if strike.To != nil {
		f.To, err = strike.To.Resolve(s.Guests, f.GetSeed()+1, lookup)
	}
	return f, err
}

// follow returns when an injected fault is over, or ctx has ended.
func (v *visit) follow(ctx context.Context, s *strike) {
	if s.id == "" {
		return
	}
	if after := time.Duration(s.Fault.GetAfterMs()) * time.Millisecond; after > 0 {
		_ = wait.For(ctx, time.Until(s.begun.Add(after))) // the power may have failed even if ctx has ended
		v.struck(s)
	}
	_ = wait.For(ctx, time.Until(s.begun.Add(s.Lasts()))) // the caller clears it in any case
}

// struck lets steps know what a fault has just done to their guests.
func (v *visit) struck(s *strike) {
	kind := s.Fault.GetKind()
	if kind == injection.Kill || kind == injection.PowerCut || kind == injection.Reset {
		v.logOut(s.report.Guests)
	}
	if kind == injection.Kill || kind == injection.PowerCut || kind == injection.Pause {
		v.mu.Lock()
		defer v.mu.Unlock()
		for _, guest := range s.report.Guests {
			v.stopped[guest] = s.begun.Add(s.Lasts())
		}
	}
}

// clear ends all faults, also after ctx has ended, and takes their counts.
func (v *visit) clear(ctx context.Context, strikes []*strike) error {
	if !slices.ContainsFunc(strikes, func(s *strike) bool { return s.sent }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTime)
	defer cancel()
	cleared, err := v.Operator.ClearInjections(ctx, &api.ClearInjectionsRequest{Cluster: v.Cluster})
	v.mu.Lock()
	clear(v.stopped)
	v.mu.Unlock()
	for _, s := range strikes {
		if s.id != "" {
			s.fail(err)
			v.count(s, cleared.GetInjections())
		}
	}
	return err
}

// count completes the report of an injected fault that has just been cleared.
func (v *visit) count(s *strike, all []*api.Injection) {
	s.report.ForUS = micros(min(s.Lasts(), time.Since(s.begun)))
	guests := s.report.Guests
	if len(guests) == 0 {
		guests = []string{""}
	}
	for _, guest := range guests {
		e := outcome.Event{Kind: outcome.FaultEvent, DurationUS: s.report.ForUS, Guest: guest, Text: s.report.Text}
		s.report.AtUS = v.note(s.begun, e).AtUS
	}
	i := slices.IndexFunc(all, func(in *api.Injection) bool { return in.GetId() == s.id })
	if i < 0 {
		s.fail(errors.New("its hits are unknown"))
		return
	}
	s.report.Hits, s.report.Details = all[i].GetHits(), all[i].GetDetails()
	switch {
	case s.report.Hits > 0:
	case len(all[i].GetUnknown()) > 0:
		s.fail(errors.New("its hits are unknown: " + strings.Join(all[i].GetUnknown(), "; ")))
	default:
		s.fail(errors.New("it has hit nothing"))
	}
}
