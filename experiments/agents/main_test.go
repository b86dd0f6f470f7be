package main

import (
	"bytes"
	"testing"
	"time"

	"fermata/experiments/result"
	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// TestRun_Quick kills and upgrades a few agents under traffic. No datagram may be lost, duplicated,
// reordered or leaked, and the next checkpoint must always succeed. Only the upgrade replaces a data
// plane.
func TestRun_Quick(t *testing.T) {
	if testing.Short() {
		t.Skip("boots guests")
	}
	mustrun.Need(t, mustrun.QEMU, mustrun.UFFD, mustrun.NetNS, mustrun.GuestImage)
	doc := resulttest.Quick[row](t, run, "--guest-dir", mustrun.GuestDir(t))
	for _, r := range doc.Rows {
		if r.bad()+r.Leaked != 0 || r.NextFailed != 0 {
			t.Errorf("%+v: want no errors", r)
		}
		if want := one(r.Ending != kill.name); r.Planes != want {
			t.Errorf("%+v: want %d data planes replaced", r, want)
		}
	}
	total := doc.Rows[len(doc.Rows)-1]
	if total.Phase != allPhases || total.Endings != 3 || total.Sent == 0 || total.Received != total.Sent {
		t.Errorf("%+v: want 3 endings in all phases, and every datagram received", total)
	}
}

func TestSpread(t *testing.T) {
	among := phases()
	for _, n := range []int{0, 1, 3, len(among), 100} {
		sum, met := 0, map[string]bool{}
		for _, c := range spread(kill, n, among) {
			sum += c.n
			met[c.phase.name] = true
			if least := n / len(among); c.n < least || c.n > least+1 {
				t.Errorf("%d endings: %d in phase %s, want %d or one more", n, c.n, c.phase.name, least)
			}
		}
		if sum != n || len(met) != min(n, len(among)) || n > 0 && !met["idle"] {
			t.Errorf("%d endings: got %d in %d phases", n, sum, len(met))
		}
	}
}

// TestPulseOf has a guest that is paused for 30 ms, and then waits 50 ms for a processor. The
// hypervisor has taken 10 ms of those.
func TestPulseOf(t *testing.T) {
	begun := time.Now()
	var beats []beat
	for at := time.Duration(0); at < 2*time.Second; at += tick {
		b := beat{heard: begun.Add(at), said: time.Hour + at, steal: result.Steal{0}}
		if at > time.Second {
			b.heard = b.heard.Add(30 * time.Millisecond)
		}
		if at == 1500*time.Millisecond {
			b.heard = b.heard.Add(50 * time.Millisecond)
		}
		if at >= 1500*time.Millisecond {
			b.steal[0] = 10 * time.Millisecond
		}
		beats = append(beats, b)
	}
	end := beats[len(beats)-1].heard
	want := pulse{
		silence: tick + 50*time.Millisecond, stood: 30 * time.Millisecond,
		netSilence: tick + 40*time.Millisecond, netStood: 20 * time.Millisecond,
	}
	if got := pulseOf(beats, end); got != want {
		t.Errorf("pulse %+v, want %+v", got, want)
	}
	if got := pulseOf(beats, end.Add(time.Minute)).silence; got != time.Minute {
		t.Errorf("silence %s of a guest that says nothing more for a minute", got)
	}
}

// TestGoals_NoticeEachError: one error in the row for all phases misses a goal.
func TestGoals_NoticeEachError(t *testing.T) {
	usual := row{Ending: nothingEnded, SilenceMS: 20, StoodMS: 4}
	good := row{Ending: kill.name, Phase: allPhases, Endings: 1, Sent: 10, Received: 10, SilenceMS: 30, StoodMS: 5}
	for what, change := range map[string]func(*row){
		"":                   func(*row) {},
		"lost":               func(r *row) { r.Lost, r.Received = 1, 9 },
		"doubled":            func(r *row) { r.Doubled = 1 },
		"reordered":          func(r *row) { r.Reordered = 1 },
		"corrupt":            func(r *row) { r.Corrupt = 1 },
		"leaked":             func(r *row) { r.Leaked = 1 },
		"silent":             func(r *row) { r.SilenceMS = 71 },
		"paused":             func(r *row) { r.StoodMS = 55 },
		"data plane kept":    func(r *row) { r.Ending, r.Phase = upgrade.name, "idle" },
		"no next checkpoint": func(r *row) { r.NextFailed = 1 },
	} {
		r := good
		change(&r)
		met := true
		for _, g := range goals([]row{usual, r}) {
			met = met && g.Met
		}
		if met != (what == "") {
			t.Errorf("%q: all goals met: %t", what, met)
		}
	}
}

func TestParseOptions_RefusesNonsense(t *testing.T) {
	for _, args := range [][]string{{"-kills", "-1"}, {"-kills", "0", "-upgrades", "0", "-replacements", "0"}, {"-phases", "lunch"}, {"-rate", "0"}, {"-o", "xml"}, {"more"}} {
		if _, err := parseOptions(args, &bytes.Buffer{}); err == nil {
			t.Errorf("%v was accepted", args)
		}
	}
}
