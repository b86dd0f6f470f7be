package trial

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/cmd/internal/retryable"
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
	facts  verdict.Fault
	watch  *watch    // nil: it is timed, or cannot be injected
	sent   bool      // the coordinator may have injected it
	id     string    // empty: it has not said so
	begun  time.Time // when it said so

	unwatched map[string]error // guests of a power cut whose disks could not be watched
	undo      []string         // where a command is still to be undone; "" is the host
	then      func()           // is called once it has struck; may be nil
}

// promptly is how soon after its pattern a fault must strike, for that to prove that somebody was at work.
const promptly = time.Second

func newStrike(f scenario.Fault) *strike {
	s := &strike{report: outcome.Fault{Kind: f.Get("kind"), Text: f.String(), Settings: f}}
	var err error
	s.Strike, err = f.Strike()
	s.facts = verdict.Fault{Text: s.report.Text, Boots: s.boots(), Optional: s.Optional}
	s.facts.After = time.Duration(s.Fault.GetAfterMs()) * time.Millisecond
	s.facts.Lingers = s.Lasts() == 0 || s.boots() || s.Fault.GetKind() == injection.KillProcess
	s.fail(err)
	return s
}

func (s *strike) fail(err error) {
	if err != nil && s.facts.Problem == "" {
		s.facts.Problem, s.facts.TooLate = oneLine(err.Error()), errors.Is(err, errTooLate)
	}
}

func (s *strike) timed() bool { return s.When == nil && s.facts.Problem == "" }

// boots reports whether the fault takes the memory of its guests.
func (s *strike) boots() bool {
	return slices.Contains([]string{injection.Kill, injection.PowerCut, injection.Reset}, s.Fault.GetKind())
}

// briefly is how long a load may seem to go on after its last line, because its end is learnt from a log or a login.
const briefly = 250 * time.Millisecond

// needs returns the time without which a fault with a pattern has done next to nothing.
func (s *strike) needs() time.Duration {
	switch f := s.Fault; {
	case s.When == nil || s.facts.Lingers || f.GetKind() == injection.DiskError:
		return 0
	case f.GetCount() > 0 && f.GetKind() != injection.Hold && f.GetKind() != injection.Reorder: // single frames
		return min(briefly, s.Lasts(), time.Duration(f.GetDelayUs()+f.GetJitterUs())*time.Microsecond)
	}
	return min(briefly, s.Lasts())
}

// cutAt notes that the end of the load has ended the fault, unless that had done all that it could by then.
func (s *strike) cutAt(end time.Time) {
	done := s.Lasts()
	if s.facts.Lingers { // it strikes only once
		done = s.facts.After
	}
	if after := max(end.Sub(s.begun), 0); s.report.Injected && after < done {
		s.facts.Cut = &verdict.Cut{After: after, Needs: s.needs()}
	}
}

var (
	errTooLate   = errors.New("the load ended before it began")
	errLoadEnded = errors.New(`"duration: load" stopped its command, which must end before the load does`)
)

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
	s.report.Guests, s.facts.Targets, s.facts.From = f.GetGuests(), f.GetGuests(), v.since(time.Now())
	s.facts.Triggered = s.When != nil && time.Since(from)+s.facts.After <= promptly
	if late := time.Since(from) - s.At; late > promptly && (s.At > 0 || s.When != nil) { // otherwise the load waits
		s.report.LateUS = micros(late)
	}
	if s.isCommand() {
		v.command(ctx, s)
		return
	}
	call, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTime)
	defer cancel()
	s.sent = true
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
	if s.isCommand() && s.report.Injected && wait.For(ctx, time.Until(s.begun.Add(s.Lasts()))) == nil {
		_ = v.undoCommand(ctx, s) // clear tries again
	}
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
	if s.boots() {
		v.logOut(s.report.Guests)
		v.host.disconnect(s.report.Guests)
	}
	if s.then != nil {
		defer s.then()
	}
	if slices.Contains([]string{injection.Kill, injection.PowerCut, injection.Pause, injection.Freeze}, kind) {
		v.mu.Lock()
		defer v.mu.Unlock()
		for _, guest := range s.report.Guests {
			v.stopped[guest] = s.begun.Add(s.Lasts())
		}
	}
}

// clear ends all faults, also after ctx has ended, and takes their counts.
func (v *visit) clear(ctx context.Context, strikes []*strike) (err error) {
	ctx = context.WithoutCancel(ctx)
	if slices.ContainsFunc(strikes, func(s *strike) bool { return s.sent || s.unwatched != nil }) {
		call, cancel := context.WithTimeout(ctx, callTime)
		defer cancel()
		var cleared *api.Injections
		cleared, err = v.Operator.ClearInjections(call, &api.ClearInjectionsRequest{Cluster: v.Cluster})
		v.mu.Lock()
		clear(v.stopped)
		v.mu.Unlock()
		for _, s := range strikes {
			if s.id != "" {
				s.fail(err)
				v.count(s, cleared.GetInjections())
			}
		}
	}
	for _, s := range slices.Backward(strikes) { // only now are all guests there for it
		if s.isCommand() && s.report.Injected {
			err = errors.Join(err, v.undoCommand(ctx, s))
			v.noteFault(s)
		}
	}
	return err
}

// noteFault puts a fault that is over into the timeline.
func (v *visit) noteFault(s *strike) {
	lasted := min(s.Lasts(), time.Since(s.begun))
	s.report.ForUS, s.facts.To = micros(lasted), v.since(s.begun)+lasted
	for _, guest := range placesOf(s) {
		e := outcome.Event{Kind: outcome.FaultEvent, DurationUS: s.report.ForUS, Guest: guest, Text: s.report.Text}
		if s.report.LateUS > 0 {
			e.Text += fmt.Sprintf(" (%.1f s late)", float64(s.report.LateUS)/1e6)
		}
		s.report.AtUS = v.note(s.begun, e).AtUS
	}
}

// placesOf returns the guests of a fault, or "" if it has none.
func placesOf(s *strike) []string {
	if len(s.report.Guests) == 0 {
		return []string{""}
	}
	return s.report.Guests
}

// count completes the report of an injected fault that has just been cleared.
func (v *visit) count(s *strike, all []*api.Injection) {
	v.noteFault(s)
	i := slices.IndexFunc(all, func(in *api.Injection) bool { return in.GetId() == s.id })
	if i < 0 {
		s.fail(errors.New("its hits are unknown"))
		return
	}
	in, r := all[i], &s.report
	r.Hits, r.GuestHits, r.Details, r.LostWrites = in.GetHits(), in.GetGuestHits(), in.GetDetails(), in.GetLostWrites()
	s.facts.Hits, s.facts.GuestHits = r.Hits, r.GuestHits
	s.facts.Unknown, s.facts.Failures = in.GetUnknown(), in.GetFailures()
	s.facts.Harmless = len(in.GetShortfalls()) == len(in.GetFailures())
	if links := in.GetLinks(); len(links) > 0 { // a shape may arrange guests that it does not cut off
		s.facts.Targets = slices.DeleteFunc(slices.Clone(r.Guests), func(guest string) bool {
			return !slices.ContainsFunc(links, func(l *api.Link) bool { return l.GetFrom() == guest || l.GetTo() == guest })
		})
	}
	s.facts.Targets = slices.DeleteFunc(slices.Clone(s.facts.Targets), v.isHost)
	for _, guest := range r.Guests {
		if err := s.unwatched[guest]; err != nil && r.LostWrites == 0 && s.Fault.GetAfterMs() == 0 {
			s.fail(fmt.Errorf("the writes of %s before it were not watched: %w", guest, err))
		}
	}
}

// watchDisks lets the power cuts among strikes lose what is written from now on.
func (v *visit) watchDisks(ctx context.Context, strikes []*strike) {
	struckBy := func(kind, guest string) bool {
		return slices.ContainsFunc(strikes, func(s *strike) bool {
			return s.Fault.GetKind() == kind && s.Guests != nil && slices.Contains(s.Guests.Candidates(v.Guests), guest)
		})
	}
	guests := slices.DeleteFunc(slices.Clone(v.Guests), func(guest string) bool { // the plan may have its own watch
		return !struckBy(injection.PowerCut, guest) || struckBy(injection.DiskWatch, guest)
	})
	unwatched := map[string]error{}
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	pace := retryable.Pace{Pause: firstPause, LongestPause: longestPause}
	for i, err := range each(guests, func(guest string) error {
		f := &api.Fault{Kind: injection.DiskWatch, Guests: []string{guest}, ForMs: forever}
		return retryable.Busy.Retry(ctx, pace, func() error { // a lazy disk has to arrive first
			_, err := v.Operator.Inject(ctx, &api.InjectRequest{Cluster: v.Cluster, Fault: f})
			return err
		})
	}) {
		unwatched[guests[i]] = err
	}
	for _, s := range strikes {
		if s.Fault.GetKind() == injection.PowerCut {
			s.unwatched = unwatched
		}
	}
}

// forever is the time of a fault that the trial ends itself, in milliseconds.
const forever = uint64(injection.MaxTime / time.Millisecond)
