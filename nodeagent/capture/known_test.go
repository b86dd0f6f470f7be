package capture

import (
	"testing"
	"time"
)

// hotRound takes a cut after which the guest does something, and returns how much the pause has copied.
func (m *ownMemory) hotRound(a Allowance, after func()) int64 {
	m.t.Helper()
	check(m.t, m.checkpoint(func() {
		check(m.t, m.Study(m.t.Context(), a))
		check(m.t, m.Rearm(m.t.Context()))
	}, after))
	return m.stats().CopiedBytes
}

func TestTracker_LeavesAKnownHotSetOpenUntilItCools(t *testing.T) {
	m, allowed := filledMemory(t), Allowance{Pause: time.Minute}
	m.leastHot = ownBytes / 2
	value := byte(1)
	rewrite := func() { value++; m.fill(0, ownPages, value) }
	scatter := func() {
		for page := 7; page < ownPages; page += maxUnits {
			value++
			m.fill(page, 1, value)
		}
	}
	const allButTheSample = ownBytes - chunkBytes
	for i, step := range []struct {
		allowance Allowance
		after     func()
		copied    int64
	}{
		{allowed, scatter, 0},
		{allowed, scatter, 0}, // every chunk is written, but cheaply
		{allowed, rewrite, 0},
		{allowed, rewrite, allButTheSample},
		{allowed, rewrite, allButTheSample},
		{Allowance{}, rewrite, 0}, // mode live
		{allowed, rewrite, 0},
		{Allowance{Pause: time.Minute, KeepBytes: 60 << 20}, rewrite, 0},
		{allowed, rewrite, 0},
		{allowed, nothing, allButTheSample},
		{allowed, nothing, 0},
		{allowed, nothing, 0},
	} {
		if copied := m.hotRound(step.allowance, step.after); copied != step.copied {
			t.Errorf("round %d has copied %d bytes in its pause, want %d", i, copied, step.copied)
		}
	}
	if taken := m.stats().TakenBytes; taken != 0 {
		t.Errorf("%d bytes of an idle guest are still read", taken)
	}
}
