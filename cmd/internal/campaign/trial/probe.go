package trial

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/protocol/injection"
	"fermata/protocol/wait"
)

// maxNamesBytes has room for the names of all guests of a cluster.
const maxNamesBytes = 1 << 20

// lookup returns a function that runs each probe at most once. match is the guest that has shown a pattern.
func (v *visit) lookup(ctx context.Context, match string) scenario.Lookup {
	known := map[string][]string{scenario.Match: {match}}
	return func(name string) (guests []string, err error) {
		if v.isHost(name) {
			return []string{name}, nil
		}
		if known[name] == nil {
			known[name], err = v.probe(ctx, name)
		}
		return known[name], err
	}
}

// isHost reports whether a name in a target stands for this machine.
func (s Stage) isHost(name string) bool {
	_, probe := s.File.Probes[name]
	return name == injection.Host && !probe && !slices.Contains(s.Guests, name)
}

// probe asks until there is an answer, because a cluster may have no leader for a while.
func (v *visit) probe(ctx context.Context, name string) (found []string, err error) {
	s, begun := v.File.Probes[name], time.Now()
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	var last result
	_ = wait.Backoff(ctx, firstPause, longestPause, func() (bool, error) { // found says how it has ended
		var r result
		if found, r = v.ask(ctx, s); last.verdict == "" || ctx.Err() == nil {
			last = r
		}
		return len(found) > 0, nil
	})
	said := name + ": " + strings.Join(found, ", ")
	if len(found) == 0 {
		said = verdict.Describe("probe", name, last.guest,
			"it has found no guest within "+s.Timeout.String()+": "+last.reason)
		err = errors.New(said)
	}
	v.note(begun, outcome.Event{Kind: outcome.ProbeEvent, DurationUS: micros(time.Since(begun)), Text: said})
	return found, err
}

// ask does a probe once. If it finds no guest, why is one of the reasons.
func (v *visit) ask(ctx context.Context, s scenario.Step) (found []string, why result) {
	if s.Host != "" {
		names := &tail{limit: maxNamesBytes}
		if why = v.runOnHost(ctx, s, names); !why.passed() {
			return nil, why
		}
		found = strings.Fields(strings.ReplaceAll(names.String(), ",", " "))
		if i := slices.IndexFunc(found, func(g string) bool { return !slices.Contains(v.Guests, g) }); i >= 0 {
			return nil, unknown("it prints %s, which is no guest", verdict.Quote(found[i]))
		}
		return slices.Compact(slices.Sorted(slices.Values(found))), unknown("it prints nothing")
	}
	guests, err := s.In.Resolve(v.Guests, v.seed, nil) // the file has no probes here
	if err != nil {
		return nil, unknown("%v", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	why = unknown("no guest runs")
	for _, r := range each(v.running(guests), func(guest string) result {
		r := v.attempt(ctx, s, guest)
		if r.guest = guest; r.passed() && s.Expect != nil {
			cancel() // the others may never answer
		}
		return r
	}) {
		if r.passed() {
			found = append(found, r.guest)
		} else {
			why = r
		}
	}
	return found, why
}

// running leaves out the guests that a fault has stopped. A probe would wait for them.
func (v *visit) running(guests []string) []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(guests), func(g string) bool { return time.Now().Before(v.stopped[g]) })
}
