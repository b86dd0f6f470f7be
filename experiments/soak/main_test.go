package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/guests"
	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

func TestRun_Quick(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.UFFD, mustrun.NetNS, mustrun.GuestImage)
	log := filepath.Join(t.TempDir(), "log")
	v := resulttest.Quick[verdict](t, run, "--guest-dir", mustrun.GuestDir(t), "--log", log).Rows[0]
	if v.Recoveries != 1 || v.Received == 0 {
		t.Errorf("%+v: want one recovery, and datagrams", v)
	}
	if all, err := readLog(log); err != nil || len(all) != 1 || judge(all[0]).Received != v.Received {
		t.Errorf("the log has %+v (%v), want the slice", all, err)
	}
}

// goodSlice returns ten minutes with one fatal fault.
func goodSlice() slice {
	at := func(s int) time.Time { return time.Unix(int64(s), 0) }
	s := slice{settings: settings{Every: 30 * time.Second, Lease: 10 * time.Second}, Begun: at(0), Ended: at(600)}
	s.Strikes = []strike{{At: at(575), Fault: "kill QEMU", Fatal: true}}
	add := func(second int, kind string, epoch int) {
		s.History = append(s.History, history.EntryDocument{
			Time: at(second), Kind: kind + history.Done, Operation: &history.OperationDocument{CheckpointID: fmt.Sprint("c@", epoch)},
		})
	}
	for epoch := 1; epoch < 20; epoch++ {
		add(30*epoch, history.Checkpoint, epoch)
		s.Samples = append(s.Samples, sample{Canaries: []guests.CanaryStatus{{Received: 1}}, Sizes: map[string]float64{"descriptors": 100}})
	}
	add(576, history.Recovery, 19)
	return s
}

func TestJudge_FindsEachDefect(t *testing.T) {
	for want, spoil := range map[string]func(*slice){
		"":                     func(*slice) {},
		"stuck":                func(s *slice) { s.Stuck = "no leader" },
		"0 recoveries follow":  func(s *slice) { s.History = s.History[:19] },
		"1 recoveries follow":  func(s *slice) { s.Strikes[0].Fatal = false },
		"precede":              func(s *slice) { s.Strikes = nil },
		"has taken":            func(s *slice) { s.Strikes[0].At = s.Begun },
		"no checkpoint for":    func(s *slice) { s.History = s.History[3:] },
		"c@18 instead of c@19": func(s *slice) { s.History[19].Operation.CheckpointID = "c@18" },
		"Doubled:1":            func(s *slice) { s.Samples[5].Canaries[0].Doubled = 1 },
		"silence of 11":        func(s *slice) { s.Samples[5].Canaries[0].Gap = 11 },
		"descriptors: grown":   func(s *slice) { s.Samples[18].Sizes["descriptors"] = 200 },
	} {
		s := goodSlice()
		spoil(&s)
		if got := strings.Join(judge(s).Findings, "; "); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("findings %q, want %q", got, want)
		}
	}
}
