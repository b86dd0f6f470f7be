package main

import (
	"encoding/json"
	"io"
	"math"
	"testing"
	"time"

	"fermata/experiments/result/resulttest"
	"fermata/protocol/mustrun"
)

// TestLong_Lostwork takes about 1 minute.
func TestLong_Lostwork(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.UFFD, mustrun.NetNS, mustrun.GuestImage)
	doc := resulttest.Quick[row](t, run, "--guest-dir", mustrun.GuestDir(t))
	if len(doc.Rows) != 1 {
		t.Fatalf("%d rows, want 1", len(doc.Rows))
	}
	if r := doc.Rows[0]; len(r.LostMS) != 1 || len(r.EstimateMS) != 1 || r.EstimateMS[0] < r.PauseMS[0] {
		t.Errorf("row %+v: want one loss, and an estimate that includes the pause", r)
	}
}

func TestRow_OfADirectWriteCanBeRecorded(t *testing.T) {
	if _, err := json.Marshal(row{Method: direct, LostMS: []float64{1}}); err != nil {
		t.Error(err)
	}
}

func TestCurve_LossOf(t *testing.T) {
	at := func(ms int) time.Time { return time.UnixMilli(int64(ms)) }
	// The guest writes a byte each millisecond, but only a quarter of that for 400 ms.
	c := curve{{at(0), 0}, {at(1100), 1100}, {at(1500), 1200}, {at(3000), 2700}}
	l := c.lossOf(at(1000), at(2000))
	if l.usual != 1000 || l.lost.Round(time.Millisecond) != 300*time.Millisecond || math.Abs(l.slowest-0.25) > 1e-9 {
		t.Errorf("%+v, want 300 ms lost of 1000 bytes a second, and a quarter as the slowest rate", l)
	}
}

func TestParseOptions_RefusesNonsense(t *testing.T) {
	for _, args := range [][]string{{"-n", "0"}, {"-loads", "random"}, {"-loads", "up:1"}, {"-methods", "fast"}} {
		if _, err := parseOptions(args, io.Discard); err == nil {
			t.Errorf("%v was accepted", args)
		}
	}
}
