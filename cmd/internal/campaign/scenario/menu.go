package scenario

import (
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/protocol/injection"
)

const (
	defaultPlans = 20
	// leastSpan leaves room for faults one after the other. Short tests are repeated for that long.
	leastSpan = 8 * time.Second
	// restartTime is kept free after a program was killed.
	restartTime = 2 * time.Second
	// testsTimeout limits a run of tests until a survey has timed it.
	testsTimeout = time.Hour
)

// Survey is what the load does without faults. The default faults are aimed by it.
type Survey struct {
	Span    time.Duration    `json:"span_ns"` // for which it keeps the guests at work
	Running []string         `json:"running"` // the services' guests whose programs have not ended
	Linked  []string         `json:"linked"`  // guests that talk to others
	Reached []string         `json:"reached"` // guests that the host talks to
	Tests   map[string]Tests `json:"tests"`   // by command

	Drivers []string `json:"drivers,omitempty"` // guests that have drivers of a harness for Antithesis
}

// Tests describes a run of tests without faults.
type Tests struct {
	Ran  int           `json:"ran"`
	Took time.Duration `json:"took_ns"`
}

// HasTests reports whether a step runs a suite of tests.
func (f *File) HasTests() bool {
	return slices.ContainsFunc(f.steps(), func(s Step) bool { return s.Tests })
}

// NeedsSurvey reports whether trials depend on a Survey.
func (f *File) NeedsSurvey() bool { return f.Draw.Default || f.HasTests() }

// guess stands in for a survey, so that plans can be shown and checked.
func (f *File) guess() Survey {
	s := Survey{Span: f.Duration, Running: f.Services}
	if len(f.Services) > 1 {
		s.Linked = f.Services
	}
	for _, p := range f.Ports {
		s.Reached = append(s.Reached, p.Guest)
	}
	return s
}

// Fit adapts the default faults and the tests' timeouts to a survey.
func (f *File) Fit(s Survey) {
	for _, steps := range [][]Step{f.Load, f.Checks} {
		for i := range steps {
			if usual, known := s.Tests[steps[i].Host]; known && steps[i].Tests {
				if steps[i].Expected = usual.Ran; steps[i].untimed {
					steps[i].Timeout = (bootTimeout + 5*usual.Took).Round(time.Second)
				}
			}
		}
	}
	f.Lasting = without(s.Running, f.chores)
	f.aim(s)
}

// aim chooses the default faults.
func (f *File) aim(s Survey) {
	if !f.Draw.Default {
		return
	}
	span := max(s.Span*3/4, time.Second).Round(time.Second)
	if f.HasTests() {
		span = max(span, leastSpan)
	}
	f.Draw.from = nil
	offer := func(kind string, among []string, settings ...string) {
		if among = without(s.Running, without(s.Running, among)); len(among) == 0 {
			return
		}
		fault := Fault{{Key: "kind", Value: kind}, {Key: "guests", Value: "any " + strings.Join(among, ",")}}
		for _, setting := range append(settings, "at=200ms.."+formatDuration(span), "optional=true") {
			key, value, _ := strings.Cut(setting, "=")
			fault = append(fault, outcome.Setting{Key: key, Value: value})
		}
		f.Draw.from = append(f.Draw.from, Listed{Fault: fault, Line: f.Draw.line})
	}
	const toHost = "to=" + injection.Host
	// The long times outlast the usual failure detectors, which take up to ten seconds. The guests that the host writes
	// to are offered twice, because they have the most to lose.
	offer(injection.Partition, s.Linked, "for=12s..20s")
	offer(injection.Partition, without(s.Linked, without(s.Linked, s.Reached)), "for=12s..20s")
	offer(injection.Delay, s.Linked, "delay=20ms..1s", "for=2s..10s")
	offer(injection.Partition, s.Reached, toHost, "for=2s..5s")
	offer(injection.Delay, s.Reached, toHost, "delay=20ms..1s", "for=2s..5s")
	offer(injection.Pause, s.Running, "for=1s..15s")
	// Drivers keep what they expect in memory, or in files that they do not sync.
	mortal := without(s.Running, s.Drivers)
	if len(mortal) == 0 {
		mortal = s.Running
	}
	offer(injection.KillProcess, mortal, "for=1s..5s")
	offer(injection.PowerCut, mortal, "for=1s..3s")
}

// hides reports whether one default fault would find its guest down or cut off by another.
func hides(f, g Fault) bool {
	a, b := f.valid(), g.valid()
	if b.At < a.At {
		a, b = b, a
	}
	return f.Get("guests") == g.Get("guests") &&
		(a.Fault.GetKind() == injection.PowerCut || b.At < a.At+a.Lasts()+restartTime)
}
