package trial

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/protocol/api"
	"fermata/protocol/injection"
	"fermata/protocol/wait"
)

// Instant is the moment of a power cut, at which a cluster stands still.
type Instant struct {
	Guest  string
	Writes []outcome.Write // that it has not flushed
	Short  bool            // some may be missing, because the cut has met a flush
	Typed  []string        // see outcome.CrashState
}

// instantDir returns the directory with the files that a load has left at an instant, and the consoles until then.
func instantDir(root string, instant int) string {
	return filepath.Join(root, "trials", "instant-"+decimal(instant))
}

// UntilCut returns the way to run a plan until its only power cut, which becomes the instant with a number. Its only
// checks are those that forbid a line. If it passes, at is filled in, the guest stays down and the others paused. In
// any case, the caller must clear the faults.
func UntilCut(number int, at *Instant) Way {
	return func(ctx context.Context, s Stage, o Order) (outcome.Trial, error) {
		s.File = withMarkedLoad(s.File)
		return conduct(ctx, s, o, func(c *course) error {
			strikes, begun := c.open(ctx, o.Plan.Faults)
			cut := strikes[slices.IndexFunc(strikes, func(s *strike) bool { return s.Fault.GetKind() == injection.PowerCut })]
			running, halt := context.WithCancel(ctx)
			defer halt()
			cut.Fault.ForMs, cut.Fault.KeepWrites = forever, true
			var failure error
			var awake []string
			cut.then = func() { awake, failure = c.standStill(ctx, cut, at, halt) }
			c.disturb(running, begun, strikes, func() { c.load(running, begun, false) })
			if cut.id != "" && failure == nil {
				at.Typed = c.endLoad(ctx, at.Guest)
				_, failure = c.pause(ctx, awake)
			}
			all, err := c.Operator.ListInjections(ctx, &api.ListInjectionsRequest{Cluster: c.Cluster})
			for _, s := range strikes {
				if s.id != "" {
					s.fail(err)
					c.count(s, all.GetInjections())
				} else if s.report.Injected {
					c.noteFault(s)
				}
			}
			cut.fail(failure)
			c.forbidInLoad(ctx)
			c.facts.ChecksFollow = true // those of the load have been cut short
			c.facts.Checks = slices.DeleteFunc(c.facts.Checks, func(c outcome.Check) bool { return c.Verdict != outcome.Fail })
			// The consoles of the states will begin empty.
			c.check(ctx, slices.DeleteFunc(slices.Clone(c.File.Checks), func(s scenario.Step) bool { return !s.OnlyForbids() }))
			return c.saveInstant(ctx, instantDir(o.Root, number))
		})
	}
}

// standStill pauses the other guests as soon as the power has failed, halts the load, and ends their faults. It
// returns the guests that still run, because the load has to be ended there.
func (c *course) standStill(ctx context.Context, cut *strike, at *Instant, halt func()) (awake []string, _ error) {
	defer halt()
	if len(cut.report.Guests) != 1 {
		return nil, errors.New("crash states need a power cut of one guest")
	}
	at.Guest = cut.report.Guests[0]
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	others, err := c.awaitCut(ctx, cut.id, at)
	halt()
	var idle []string
	for _, guest := range c.Guests {
		switch {
		case guest == at.Guest || c.before[guest].GetState() == api.GuestState_GUEST_STATE_DEAD:
		case c.mayRunLoad(guest):
			awake = append(awake, guest)
		default:
			idle = append(idle, guest)
		}
	}
	held, _ := c.pause(ctx, idle) // by other faults
	if others = slices.DeleteFunc(others, func(id string) bool { return id == cut.id }); len(others) > 0 {
		_, stuck := c.Operator.ClearInjections(ctx, &api.ClearInjectionsRequest{Cluster: c.Cluster, Ids: others})
		err = errors.Join(err, stuck)
	}
	_, running := c.pause(ctx, held)
	return awake, errors.Join(err, running)
}

// pause pauses guests until the faults are cleared, and returns those that it could not.
func (c *course) pause(ctx context.Context, guests []string) (refused []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	for i, refusal := range each(guests, func(guest string) error {
		f := &api.Fault{Kind: injection.Pause, Guests: []string{guest}, ForMs: forever}
		_, err := c.Operator.Inject(ctx, &api.InjectRequest{Cluster: c.Cluster, Fault: f})
		return err
	}) {
		if refusal != nil {
			refused, err = append(refused, guests[i]), fmt.Errorf("pause %s: %w", guests[i], refusal)
		}
	}
	return refused, err
}

// awaitCut waits until a power cut has struck, and returns the IDs of the active faults of guests and disks. Those on
// the wire can stay, because no checkpoint has them, and guests that still run must not catch up with each other.
func (c *course) awaitCut(ctx context.Context, id string, at *Instant) (active []string, _ error) {
	err := wait.Backoff(ctx, 5*time.Millisecond, longestPause, func() (done bool, _ error) {
		all, err := c.Operator.ListInjections(ctx, &api.ListInjectionsRequest{Cluster: c.Cluster})
		active, at.Writes = nil, nil
		for _, in := range all.GetInjections() {
			if in.GetActive() && injection.PlaceOf(in.GetFault()) != injection.Wire {
				active = append(active, in.GetId())
			}
			if in.GetId() != id {
				continue
			}
			at.Short = len(in.GetShortfalls()) > 0
			done = in.GetHits() > 0 || !in.GetActive() || len(in.GetFailures()) > 0
			for i, w := range in.GetUnflushed() {
				at.Writes = append(at.Writes,
					outcome.Write{Number: i + 1, Disk: w.GetDisk(), OffsetBytes: w.GetOffsetBytes(), Bytes: w.GetBytes()})
			}
		}
		return done, err
	})
	return active, err
}

func (c *course) saveInstant(ctx context.Context, dir string) (err error) {
	c.writeTimeline()
	c.keepConsoles(ctx, &outcome.Evidence{}, "", func(_ string, problem error) { err = errors.Join(err, problem) })
	if err = errors.Join(err, os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err == nil {
		err = errors.Join(os.CopyFS(dir, os.DirFS(c.dir)), copyTestFiles(filepath.Join(dir, testFiles), c.host.temporary))
	}
	return err
}

// InState returns the way to check a crash state, in which the cluster has just been started. faults have led to it.
// Commands on the host find the files of its instant in the subdirectory "instant".
func InState(state outcome.CrashState, faults []outcome.Fault) Way {
	return func(ctx context.Context, s Stage, o Order) (outcome.Trial, error) {
		var apart bool
		t, err := conduct(ctx, s, o, func(c *course) error {
			apart = c.cutOff(ctx, state.Typed)
			files := filepath.Join("..", filepath.Base(instantDir(o.Root, state.Instant)))
			if err := os.Symlink(files, filepath.Join(c.dir, "instant")); err != nil {
				return err
			}
			if err := copyTestFiles(c.host.temporary, filepath.Join(c.dir, files, testFiles)); err != nil {
				return err
			}
			c.past, c.down = faults, strings.Join(faults[len(faults)-1].Guests, "")
			c.begin(nil, true)
			c.heal(ctx)
			c.writeTimeline()
			c.check(ctx, c.File.Checks)
			return nil
		})
		if t.Crash = &state; apart && t.Reason != "" {
			t.Reason += " (" + strings.Join(state.Typed, ", ") + " had a typed load, and was cut off)"
		}
		return t, err
	}
}
