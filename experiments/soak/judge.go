package main

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"fermata/coordinator/history"
)

const (
	// pauseBudget is the default of policies.pause_budget.
	pauseBudget = 10 * time.Second
	// recoveryBudget is what a recovery may take beyond a lease. It covers the election of a leader.
	recoveryBudget = 20 * time.Second
	// maxGrowth bounds a size in the last third of a slice, relative to the third before it.
	maxGrowth = 1.5
)

// verdict is the judgement of one slice.
type verdict struct {
	Commit      string   `json:"commit"`
	Seed        uint64   `json:"seed"`
	EveryS      float64  `json:"every_s"`
	Rate        int      `json:"rate"`
	Minutes     float64  `json:"minutes"`
	Checkpoints int      `json:"checkpoints"`
	Faults      int      `json:"faults"`
	Recoveries  int      `json:"recoveries"`
	SlowestS    float64  `json:"slowest_s"` // from a fault until the end of its recovery
	Received    uint64   `json:"received"`  // datagrams, without those that recoveries have undone
	Findings    []string `json:"findings"`
}

func (v *verdict) find(format string, args ...any) {
	v.Findings = append(v.Findings, fmt.Sprintf(format, args...))
}

// judge knows nothing but the record.
func judge(s slice) verdict {
	v := verdict{Commit: s.Commit, Seed: s.Seed, EveryS: s.Every.Seconds(), Rate: s.Rate, Minutes: s.Ended.Sub(s.Begun).Minutes(), Faults: len(s.Strikes), Findings: []string{}}
	if s.Stuck != "" {
		v.find("stuck: %s", s.Stuck)
	}
	v.judgeRecoveries(s)
	v.judgeCheckpoints(s)
	v.judgeCanaries(s.Samples)
	v.judgeGrowth(s.Samples)
	return v
}

// times returns when the events of a kind have happened.
func (s slice) times(kind string) (all []time.Time) {
	for _, e := range s.History {
		if e.Kind == kind {
			all = append(all, e.Time)
		}
	}
	return all
}

// judgeRecoveries demands one recovery in time for each fatal fault, and none otherwise.
func (v *verdict) judgeRecoveries(s slice) {
	left := s.times(history.Recovery + history.Done)
	v.Recoveries = len(left)
	for _, f := range slices.Backward(s.Strikes) {
		n, _ := slices.BinarySearchFunc(left, f.At, time.Time.Compare)
		after := left[n:]
		if left = left[:n]; len(after) > 1 || (len(after) == 1) != f.Fatal {
			v.find("%d recoveries follow %q after %s", len(after), f.Fault, f.At.Sub(s.Begun).Round(time.Second))
		} else if f.Fatal {
			v.SlowestS = max(v.SlowestS, after[0].Sub(f.At).Seconds())
		}
	}
	if len(left) > 0 {
		v.find("%d recoveries precede the first fault", len(left))
	}
	if v.SlowestS > (s.Lease + recoveryBudget).Seconds() {
		v.find("a recovery has taken %.1f s", v.SlowestS)
	}
}

// judgeCheckpoints demands that checkpoints go on, and that each recovery uses the newest one.
func (v *verdict) judgeCheckpoints(s slice) {
	taken := s.times(history.Checkpoint + history.Done)
	v.Checkpoints = len(taken)
	last := s.Begun
	for _, t := range append(taken, s.Ended) {
		limit := 2 * s.Every
		for _, f := range s.Strikes { // each may cost a checkpoint, and the time of a recovery
			if f.At.After(last.Add(-s.Lease-recoveryBudget)) && f.At.Before(t) {
				limit += 2*s.Every + s.Lease + recoveryBudget
			}
		}
		if t.Sub(last) > limit {
			v.find("no checkpoint for %s", t.Sub(last).Round(time.Second))
		}
		last = t
	}
	var older []string // the newest comes last
	for _, e := range s.History {
		switch {
		case e.Kind == history.Checkpoint+history.Done:
			older = append(older, e.Operation.CheckpointID)
		case e.Kind == history.Recovery+history.Done && len(older) > 0 && slices.Contains(older[:len(older)-1], e.Operation.CheckpointID):
			v.find("a recovery has used %s instead of %s", e.Operation.CheckpointID, older[len(older)-1])
		case e.Kind == history.Damage:
			v.find("damage: %s", e.Text)
		}
	}
}

// judgeCanaries reports only the first sample with damage and the longest silence, because counts are cumulative.
func (v *verdict) judgeCanaries(samples []sample) {
	var damaged bool
	var silence time.Duration
	for i, s := range samples {
		for _, c := range s.Canaries {
			if c.Missing+c.Doubled+c.Reordered+c.Corrupt > 0 && !damaged {
				damaged = true
				v.find("sample %d: %+v", i+1, c)
			}
			if silence = max(silence, c.Gap.Duration()); i == len(samples)-1 {
				v.Received += c.Received
			}
		}
	}
	if silence > pauseBudget {
		v.find("a silence of %.1f s", silence.Seconds())
	}
}

// judgeGrowth leaves out the first third of the samples, in which retention and caches fill.
func (v *verdict) judgeGrowth(samples []sample) {
	third := len(samples) / 3
	if third < 3 {
		return
	}
	for _, what := range slices.Sorted(maps.Keys(samples[0].Sizes)) {
		largest := func(part []sample) (size float64) {
			for _, s := range part {
				size = max(size, s.Sizes[what])
			}
			return size
		}
		if before, after := largest(samples[third:2*third]), largest(samples[2*third:]); after > maxGrowth*before {
			v.find("%s: grown from %.0f to %.0f", what, before, after)
		}
	}
}
