package life

import (
	"slices"
	"testing"
	"time"

	"fermata/protocol/fault"
)

const sec = time.Second

func TestLadder_ChoosesTheRungs(t *testing.T) {
	var (
		final, tiers      = Rung{}, Rung{Transient: true}
		ordinary, neither = Rung{Ordinary: true}, Rung{Ordinary: true, Transient: true}

		full, busy = fault.New(fault.NoSpace, "full"), fault.New(fault.Busy, "another command")
		budget     = fault.New(fault.Deadline, "the pause budget is used up")
		overtaken  = fault.Wrap(fault.Deadline, ErrOvertaken, "")
		invalid    = fault.New(fault.Invalid, "a guest has died")

		roomy, alone = Outlook{Left: 60 * sec, Stable: sec, Tiers: true}, Outlook{Left: 60 * sec, Stable: sec}
		tight        = Outlook{Left: 60 * sec, Stable: 31 * sec, Tiers: true}
	)
	for name, c := range map[string]struct {
		outlook  Outlook
		failures []error // the last one is repeated
		want     []Rung
	}{
		"a move gives up at an error":       {Outlook{}, []error{full}, []Rung{final}},
		"a move does not wait for its turn": {Outlook{}, []error{busy}, []Rung{final}},
		"a move can do without a barrier":   {Outlook{}, []error{budget}, []Rung{final, ordinary}},
		"a rescue tries four times":         {alone, []error{full}, []Rung{final, final, final, final}},
		"the tiers take turns":              {roomy, []error{full}, []Rung{final, tiers, final, tiers}},
		"the tiers go first":                {tight, []error{full}, []Rung{tiers, final, tiers, final}},
		"no barrier after a time limit":     {roomy, []error{budget, full}, []Rung{final, neither, ordinary, neither}},
		"a slow repository is no such case": {roomy, []error{overtaken, full}, []Rung{final, tiers, final, tiers}},
		"waiting is no failure":             {roomy, []error{busy, full}, []Rung{final, final, tiers, final, tiers}},
		"nothing helps a dead guest":        {tight, []error{invalid}, []Rung{tiers, final}},
	} {
		l := Ladder{Hurried: c.outlook.Left > 0}
		var got []Rung
		for again := true; again && len(got) < 10; {
			rung := l.Next(c.outlook)
			_, again = l.Failed(rung, c.failures[min(len(got), len(c.failures)-1)], c.outlook.Left)
			got = append(got, rung)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

// TestSpares_LosesNoCheckpointForOneThatIsTooLate plays all combinations of durations. The estimate of a stable
// checkpoint may be out of date, but that of the one in progress is right.
func TestSpares_LosesNoCheckpointForOneThatIsTooLate(t *testing.T) {
	aborted := 0
	for takes := 2 * sec; takes <= 40*sec; takes += sec {
		for elapsed := sec; elapsed < takes; elapsed += sec {
			for left := sec; left <= 100*sec; left += sec {
				for _, estimate := range []time.Duration{sec, takes, 2 * takes} {
					f := Flight{Elapsed: elapsed, Rest: takes - elapsed, Work: takes - elapsed, Paced: true}
					spared := Outlook{Left: left, Stable: estimate}.Spares(f)
					if !spared && takes > left && f.Rest <= left {
						t.Fatalf("%+v is aborted for a checkpoint of %s, with %s left", f, takes, left)
					}
					if spared && 2*takes <= left && f.Rest+takes > left {
						t.Fatalf("%+v keeps a checkpoint of %s from being in time, with %s left", f, takes, left)
					}
					if !spared {
						aborted++
					}
				}
			}
		}
	}
	if aborted == 0 {
		t.Error("no checkpoint ever gives way")
	}
}

func TestSpares_OnlyWhatMaySaveTheWork(t *testing.T) {
	alone, tiers := Outlook{Left: 60 * sec, Stable: 100 * sec}, Outlook{Left: 60 * sec, Stable: 100 * sec, Tiers: true}
	advancing := func(elapsed, rest time.Duration, paced bool) Flight {
		return Flight{Elapsed: elapsed, Rest: rest, Work: rest, Paced: paced}
	}
	for name, c := range map[string]struct {
		Outlook
		Flight
		want bool
	}{
		"it is paced, and too slow":           {alone, advancing(10*sec, 90*sec, true), false},
		"it is too slow at full speed":        {alone, advancing(10*sec, 90*sec, false), true},
		"any other would be too slow as well": {alone, advancing(200*sec, 90*sec, true), true},
		"it may be just in time":              {alone, advancing(10*sec, 65*sec, true), true},
		"it stands still near its end":        {alone, Flight{Elapsed: 100 * sec, Rest: 90 * sec}, true},
		"it goes to tiers that stay":          {tiers, Flight{Elapsed: sec, Rest: sec, Transient: true}, true},
		"it goes to tiers that leave as well": {alone, Flight{Elapsed: sec, Rest: sec, Transient: true}, false},
	} {
		if got := c.Spares(c.Flight); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}

func TestOvertakes_GivesUpOnlyWhatWouldKeepTheTiersFromBeingInTime(t *testing.T) {
	began := Outlook{Left: 60 * sec, Stable: 20 * sec, Tiers: true, Tier: 10 * sec}
	for name, c := range map[string]struct {
		left, rest time.Duration
		want       bool
	}{
		"in the first half":           {40 * sec, 100 * sec, false},
		"time for both":               {25 * sec, 10 * sec, false},
		"well in time":                {25 * sec, 19 * sec, false},
		"too slow":                    {25 * sec, 24 * sec, true},
		"nearly complete":             {11 * sec, 2 * sec, false},
		"the tiers are too late, too": {5 * sec, 20 * sec, false},
	} {
		f := Flight{Elapsed: began.Left - c.left, Rest: c.rest}
		if got := new(Ladder).Overtakes(Rung{}, began, c.left, f); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}

// The drain of another node has shortened the time.
func TestOvertakes_DoesNotWaitWithATryThatWouldNotHaveBegun(t *testing.T) {
	began := Outlook{Left: 60 * sec, Stable: 70 * sec, Tiers: true, Tier: 40 * sec}
	if !new(Ladder).Overtakes(Rung{}, began, 59*sec, Flight{Elapsed: sec, Rest: 69 * sec}) {
		t.Error("the repository goes on")
	}
}
