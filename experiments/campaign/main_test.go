package main

import (
	"testing"
	"time"

	"fermata/experiments/printed"
	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// TestLong_Campaign boots and rewinds the register, and runs the first trials of its sample campaign.
// It takes about 2 minutes.
func TestLong_Campaign(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.UFFD)
	doc := resulttest.Quick[row](t, run, "-guest-dir", mustrun.GuestDir(t), "-top", "../..", "-parts", "rate,endurance")
	got := map[string]float64{}
	for _, r := range doc.Rows {
		got[r.Of+": "+r.Quantity] = r.Values.Median()
	}
	for _, key := range []string{
		"register: fresh trial, s", "register: between trials, ms", "trials: passed",
		"QEMU: early descriptors", "agent: early MiB", "coordinator: early MiB", "campaign: early MiB",
	} {
		if got[key] <= 0 {
			t.Errorf("%q is missing in %v", key, got)
		}
	}
	if got["trials: failed"] > 0 {
		t.Error("the repaired register has failed")
	}
}

func TestCompare_TellsALeakFromACacheThatFills(t *testing.T) {
	var all []census
	for i := range 100 {
		all = append(all, census{{"cache", "MiB"}: float64(min(i, 20)), {"leak", "MiB"}: float64(500 + i)})
	}
	var b bench
	if err := b.compare(all); err != nil || len(b.doc.Goals) != 2 || !b.doc.Goals[0].Met || b.doc.Goals[1].Met {
		t.Errorf("goals %+v, %v", b.doc.Goals, err)
	}
}

// TestLong_Crashes finds the corrupt states of SQLite. It takes about 4 minutes.
func TestLong_Crashes(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.UFFD)
	doc := resulttest.Quick[row](t, run, "-guest-dir", mustrun.GuestDir(t), "-top", "../..", "-parts", "crashes")
	if len(doc.Goals) != 2 || !doc.Goals[0].Met || !doc.Goals[1].Met {
		t.Errorf("goals %+v", doc.Goals)
	}
}

func TestWithin_EndsAtTheFirstFailureOrTheLimit(t *testing.T) {
	var all []printed.Trial
	for i, verdict := range []string{"pass", "inconclusive", "fail", "fail"} {
		all = append(all, printed.Trial{Begun: time.Unix(int64(2*i), 0), RewindUS: 1e6, DurationUS: 1e6, Verdict: verdict})
	}
	for limit, want := range map[time.Duration]searched{
		time.Hour: {3, 6 * time.Second, true}, 5 * time.Second: {2, 5 * time.Second, false},
	} {
		if got, over := within(all, limit); got != want || !over {
			t.Errorf("within %s: %+v, %t; want %+v", limit, got, over, want)
		}
	}
	if _, over := within(all[:2], time.Hour); over {
		t.Error("a search without a failure is over before its limit")
	}
}
