package capture

import (
	"testing"
	"time"

	"fermata/protocol/mustrun"
	"fermata/vmm/uffd"
)

func TestTracker_CopiesAHotSetInThePauseIfItMay(t *testing.T) {
	for name, tc := range map[string]struct {
		allowance Allowance
		then      func(*ownMemory)
		inPause   bool
	}{
		"allowed":         {allowance: Allowance{Pause: time.Minute}, inPause: true},
		"mode live":       {},
		"pause too short": {allowance: Allowance{Pause: time.Microsecond}},
		"memory is kept":  {allowance: Allowance{Pause: time.Minute, KeepBytes: 32 << 20}},
		"time is used up": {allowance: Allowance{Pause: time.Minute}, then: func(m *ownMemory) { m.inPause = 1 }},
		"another round": {allowance: Allowance{Pause: time.Minute}, then: func(m *ownMemory) {
			check(m.t, m.Disarm())
			check(m.t, m.Arm(m.t.Context(), false))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			m := filledMemory(t)
			m.leastHot = ownBytes
			check(t, m.checkpoint(func() {
				m.fill(0, ownPages, 2)
				check(t, m.Study(t.Context(), tc.allowance))
				if tc.then != nil {
					tc.then(m)
				}
				check(t, m.Rearm(t.Context()))
			}, func() { m.fill(0, ownPages, 3) }))
			if s := m.stats(); (s.CopiedBytes == ownBytes) != tc.inPause || (s.WriteFaults == 0) != tc.inPause {
				t.Errorf("%+v, want a copy in the pause instead of faults: %t", s, tc.inPause)
			}
			m.mustCheckpoint() // has what was written to the memory that stayed open
			if free := m.budget.Free(); free != m.budget.size {
				t.Errorf("budget has %d bytes left, want all", free)
			}
		})
	}
}

func TestTracker_LeavesASmallSetToTheFaults(t *testing.T) {
	m := filledMemory(t)
	m.leastHot = ownBytes
	check(t, m.checkpoint(func() {
		m.fill(0, ownPages/2, 2)
		check(t, m.Study(t.Context(), Allowance{Pause: time.Minute}))
	}, nothing))
	if copied := m.stats().CopiedBytes; copied != 0 {
		t.Errorf("%d bytes were copied in the pause", copied)
	}
}

func TestTracker_PreparesAsMuchMemoryAsTheLastCutUsed(t *testing.T) {
	m := filledMemory(t)
	m.mustCheckpoint()
	const used = warmBytes + 2*slabBytes
	m.cut.Load().pool.peak = used
	check(t, m.Arm(t.Context(), false))
	m.protected = leastHot
	check(t, m.Study(t.Context(), Allowance{}))
	if taken := m.budget.size - m.budget.Free(); taken != used {
		t.Errorf("%d bytes are prepared, want %d", taken, used)
	}
}

// TestSnapshot_IsExactWithHotSetsAndParallelFaults compares images with the memory of a writer that keeps running.
func TestSnapshot_IsExactWithHotSetsAndParallelFaults(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	w := startWriter(t, 16<<20+3*pageBytes)
	process := uffd.Process{PID: w.cmd.Process.Pid, Threads: writerThreads}
	tr, err := NewBudget(64<<20).Track(t.Context(), process, []Block{w.block()})
	check(t, err)
	defer func() { check(t, tr.Close()) }()
	tr.leastHot = 0
	var base []byte
	for round := range 12 {
		check(t, tr.Arm(t.Context(), false))
		w.awaitWrites(100)
		if round%3 > 0 {
			check(t, tr.Study(t.Context(), Allowance{Pause: time.Duration(round%3-1) * time.Minute}))
		}
		check(t, tr.Rearm(t.Context()))
		w.stop()
		c, err := tr.Snapshot(longPatience, nil)
		check(t, err)
		want := w.memory()
		w.cont()
		differ(t, sweep(t, c, base, func() { w.awaitWrites(20) }), want)
		check(t, c.Whole(t.Context()))
		check(t, c.Close())
		c.Keep()
		base = want
	}
}
