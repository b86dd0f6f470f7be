package trial

import (
	"context"
	"fmt"
	"slices"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/internal/yamlwalk"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// maxStandIns limits the guests that Rehearse tries for a target.
const maxStandIns = 8

// Prepare waits until the guests are ready, and sets them up. Commands on the host get dir for their files. It tells
// what it is doing, from several goroutines.
func Prepare(ctx context.Context, s Stage, dir string, tell func(string)) error {
	v := newVisit(ctx, s, 0, s.File.Seed, dir)
	defer v.close()
	if err := v.openHost(ctx); err != nil {
		return err
	}
	phase := func(name string, steps []scenario.Step, how way) error {
		for _, step := range steps {
			tell(name + ": " + step.Name)
			r, found := firstProblem(v.do(ctx, step, how))
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if found {
				return unprepared(s.File, name, step, r)
			}
		}
		return nil
	}
	if err := phase("ready", s.File.Ready, v.insistAloud(tell)); err != nil {
		return err
	}
	if err := phase("setup", s.File.Setup, v.attempt); err != nil {
		return err
	}
	return v.awaitHarness(ctx, tell)
}

// explainEvery is the longest time for which a step fails in silence.
const explainEvery = time.Minute

// insistAloud is insist, but tells now and then why the step has not passed yet.
func (v *visit) insistAloud(tell func(string)) way {
	return func(ctx context.Context, s scenario.Step, guest string) result {
		told := time.Now()
		return insistOn(ctx, s, guest, func(ctx context.Context, s scenario.Step, guest string) result {
			r := v.attempt(ctx, s, guest)
			if !r.passed() && ctx.Err() == nil && time.Since(told) > min(explainEvery, s.Timeout/10) {
				tell(verdict.Describe("still waiting for ready step", s.Name, guest, verdict.WithLastLine(r.reason, r.output)))
				told = time.Now()
			}
			return r
		})
	}
}

// syncTime limits Sync.
const syncTime = 2 * time.Minute

// Sync has guests write their page caches to their disks. A fault that boots one would otherwise empty the files of the
// setup, and an empty check passes. A guest in which no step runs a command may have no sshd, so Sync only warns of it.
func Sync(ctx context.Context, s Stage, guests []string, tell func(string)) error {
	v := newVisit(ctx, s, 0, s.File.Seed, "")
	defer v.close()
	limited, cancel := context.WithTimeout(ctx, syncTime)
	defer cancel()
	step := scenario.Step{Run: "sync", Timeout: syncTime}
	for i, r := range each(guests, func(guest string) result { return v.runInGuest(limited, step, guest) }) {
		problem := fmt.Sprintf("cannot run sync in %s, so a fault may undo its setup: %s", guests[i], text.Shown(r.reason))
		switch {
		case r.passed() || ctx.Err() != nil:
		case r.unreached && !s.File.RunsIn(guests[i], s.Guests):
			tell(problem)
		default:
			return fault.New(fault.Unavailable, "%s", problem)
		}
	}
	return ctx.Err()
}

func unprepared(f *scenario.File, phase string, s scenario.Step, r result) error {
	class, reason := fault.Invalid, verdict.Describe(phase+" step", s.Name, r.guest, r.reason)
	if r.late || phase == "ready" && (s.Forbid == nil || r.verdict != outcome.Fail) {
		class = fault.Deadline
	}
	place := f.Path
	if s.Line > 0 {
		place += ":" + decimal(s.Line)
	} else if r.status == s.Hopeless {
		class = fault.Aborted
	}
	return fault.New(class, "%s: %s", place, text.Shown(verdict.WithLastLine(reason, r.output)))
}

// Rehearse asks the coordinator whether it could inject the faults of the file, and changes nothing. Its refusals come
// as *yamlwalk.Problems. Where only a trial can tell the guest, one guest that takes the fault is enough.
func Rehearse(ctx context.Context, s Stage) error {
	var problems yamlwalk.Report
	refusals := map[string]error{}
	for _, l := range s.File.Faults() {
		f := l.Sample()
		err, known := refusals[f.String()]
		if !known {
			err = s.rehearse(ctx, f)
			refusals[f.String()] = err
		}
		switch fault.ClassOf(err) {
		case fault.None:
		case fault.Invalid, fault.NotFound:
			problems.Add(l.Line, "", "%s", text.OneLine(err))
		default:
			return fmt.Errorf("try the fault in line %d: %w", l.Line, err)
		}
	}
	return problems.Err(s.File.Path)
}

func (s Stage) rehearse(ctx context.Context, f scenario.Fault) error {
	strike, err := f.Strike()
	if err != nil || strike.Fault.GetKind() == scenario.CommandKind {
		return err
	}
	var tried []string
	for i := range maxStandIns {
		// The seed varies what "any" selects. Different probes get different guests.
		strike.Fault.Seed = uint64(i + 1)
		var asked []string
		aimed, aimErr := s.aim(strike, func(name string) ([]string, error) {
			if s.isHost(name) {
				return []string{name}, nil
			}
			if !slices.Contains(asked, name) {
				asked = append(asked, name)
			}
			at := (i + slices.Index(asked, name)) % len(s.Guests)
			return s.Guests[at : at+1], nil
		})
		key := fmt.Sprint(aimed.GetGuests(), aimed.GetTo())
		if aimErr != nil || slices.Contains(tried, key) {
			continue
		}
		tried = append(tried, key)
		_, err = s.Operator.Inject(ctx, &api.InjectRequest{Cluster: s.Cluster, Fault: aimed, DryRun: true})
		if class := fault.ClassOf(err); class != fault.Invalid && class != fault.NotFound {
			break
		}
	}
	return err
}
