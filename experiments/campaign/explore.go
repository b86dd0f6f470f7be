package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"time"

	"fermata/experiments/labrun"
	"fermata/experiments/printed"
	"fermata/experiments/result"
	"fermata/protocol/wait"
)

// blindLimit is how many times as long as the exploration blind plans may search.
const blindLimit = 10

// blind has the variables of the sample for two lengths of plans, which give each fault about the same time.
var blind = []struct{ name, faults, at string }{
	{"plans of 3 faults", "3", "0s..1s"},
	{"plans of 3 to 6 faults", "3..6", "0s..1500ms"},
}

func (b *bench) shipperFile() string { return filepath.Join(b.samples, "shipper.yaml") }

func (b *bench) explore(ctx context.Context) error {
	trials, times, found := make([]result.Sample, 1+len(blind)), make([]result.Sample, 1+len(blind)), [3]float64{}
	shares := make([]result.Sample, len(blind))
	note := func(arm int, s searched) {
		trials[arm], times[arm] = append(trials[arm], float64(s.trials)), append(times[arm], s.took.Seconds())
		if s.found {
			found[arm]++
		}
	}
	for seed := 1; seed <= b.seeds; seed++ {
		flags := []string{"--seed", strconv.Itoa(seed), "--set", "BUG=first-segment", "--set", "FOR=250ms",
			"--plans", "100000"}
		explored, err := b.search(ctx, "explore", bootBudget, flags...)
		if err != nil {
			return err
		}
		note(0, explored)
		for i, arm := range blind {
			s, err := b.search(ctx, "run", blindLimit*explored.took,
				append(flags, "--fail-fast", "--set", "FAULTS="+arm.faults, "--set", "AT="+arm.at)...)
			if err != nil {
				return err
			}
			note(1+i, s)
			shares[i] = append(shares[i], explored.took.Seconds()/s.took.Seconds())
		}
	}
	for arm, of := range []string{"explore", blind[0].name, blind[1].name} {
		b.add("explore", of, "found", found[arm])
		b.add("explore", of, "trials", trials[arm]...)
		if b.add("explore", of, "s", times[arm]...); arm > 0 {
			b.add("explore", of, "share of explore", shares[arm-1]...)
		}
	}
	repaired, err := b.lab.Search(ctx, b.progress, "explore", b.shipperFile(), b.out("repaired"))
	b.add("explore", "repaired", "passed", float64(repaired.Passed))
	b.want(
		result.AtLeast("seeds with which explore finds the bug", float64(b.seeds), found[0]),
		result.AtMost("time of explore, over that of "+blind[0].name, 0.2, shares[0].Median()),
		result.AtMost("time of explore, over that of "+blind[1].name, 0.2, shares[1].Median()),
		result.AtMost("trials of the repaired program that do not pass", 0, float64(repaired.Trials()-repaired.Passed)))
	return err
}

// searched says how long a search has taken from its first rewind, until a trial failed or its time was up.
type searched struct {
	trials int
	took   time.Duration
	found  bool
}

// within sums up the trials that have ended within limit.
func within(all []printed.Trial, limit time.Duration) (s searched, over bool) {
	for _, t := range all {
		if s.took = t.Ended().Sub(all[0].Rewound()); s.took > limit {
			s.took = limit
			return s, true
		}
		if s.trials, s.found = s.trials+1, t.Verdict == "fail"; s.found {
			return s, true
		}
	}
	return s, false
}

// search runs a command on the sample with the planted bug, and interrupts it when the result is known.
func (b *bench) search(ctx context.Context, verb string, limit time.Duration, flags ...string) (searched, error) {
	out := b.out("search")
	fmt.Fprintf(b.progress, "%s %v, for at most %s\n", verb, flags, limit.Round(time.Second))
	running, interrupt := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		defer interrupt()
		_, err := b.lab.Search(running, io.Discard, verb, b.shipperFile(), out, flags...)
		ended <- err
	}()
	_ = wait.Until(running, time.Second, func() (bool, error) { // the trials are read again below
		all, _ := labrun.Trials(out)
		_, over := within(all, limit)
		return over, nil
	})
	interrupt()
	failure := <-ended
	all, err := labrun.Trials(out)
	s, over := within(all, limit)
	if !over {
		return s, fmt.Errorf("campaign %s has ended after %d trials: %w", verb, s.trials, cmp.Or(failure, err, io.EOF))
	}
	return s, b.lab.Command(ctx, io.Discard, nil, "campaign", "clean", out, "--yes")
}
