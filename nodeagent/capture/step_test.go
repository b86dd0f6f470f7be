package capture

import (
	"testing"

	"fermata/protocol/wait/waittest"
)

const ownPages = ownBytes / pageBytes

// filledMemory returns shared memory that has data everywhere, and has not been cut.
func filledMemory(t *testing.T) *ownMemory {
	t.Helper()
	m := trackOwn(t, false)
	m.fill(0, ownPages, 1)
	return m
}

func (m *ownMemory) stats() Stats { return m.cut.Load().Stats() }

func TestSnapshot_GrowsTheStepOfASequentialWriter(t *testing.T) {
	for name, page := range map[string]func(int) int{
		"ascending":  func(i int) int { return i },
		"descending": func(i int) int { return ownPages - 1 - i },
	} {
		t.Run(name, func(t *testing.T) {
			m := filledMemory(t)
			check(t, m.checkpoint(nothing, func() {
				for i := range ownPages {
					m.fill(page(i), 1, 2)
				}
			}))
			// Seven are needed, but a signal may repeat a fault. Steps of captureStep would need 512.
			if faults := m.stats().WriteFaults; faults > 14 {
				t.Errorf("%d faults, want four in the first chunk and one in each other", faults)
			}
			if m.TakeFaultWait() == 0 {
				t.Error("the faults took no time")
			}
			m.mustCheckpoint()
		})
	}
}

func TestSnapshot_CopiesAheadWithoutCountingItAsWritten(t *testing.T) {
	m := filledMemory(t)
	check(t, m.checkpoint(nothing, func() {
		m.fill(0, maxUnits, 2)
		waittest.Until(t, longPatience, "all chunks to be saved", func() bool { return m.stats().PeakBytes > ownBytes })
		m.fill(2*maxUnits+9, 1, 3)
	}))
	m.mustCheckpoint()
	if taken := m.stats().TakenBytes; taken != 2*chunkBytes {
		t.Errorf("the next cut took %d bytes, want the two chunks that were written to", taken)
	}
}

func TestSnapshot_SavesDenseChunksWholeOnlyWithMemoryToSpare(t *testing.T) {
	for name, tc := range map[string]struct{ size, peak int64 }{
		"ample": {64 << 20, (denseFaults-1)*captureStep + chunkBytes},
		"tight": {1 << 30, 2 * denseFaults * captureStep}, // others have all but 64 MiB
	} {
		t.Run(name, func(t *testing.T) {
			m := filledMemory(t)
			m.budget.size = tc.size
			check(t, m.checkpoint(nothing, func() {
				for i := range 2 * denseFaults {
					m.fill(10+50*i, 1, 2)
				}
			}))
			if peak := m.stats().PeakBytes; peak != tc.peak {
				t.Errorf("pre-images took %d bytes, want %d", peak, tc.peak)
			}
		})
	}
}

func TestSnapshot_FailsIfMemoryIsDiscardedBeforeItIsSavedWhole(t *testing.T) {
	m := trackOwn(t, true)
	m.fill(0, ownPages, 1)
	if err := m.checkpoint(nothing, func() { m.discard(maxUnits+100, 1); m.fill(0, 2*maxUnits, 2) }); err == nil {
		t.Error("the checkpoint has succeeded")
	}
	m.mustCheckpoint()
}

func TestTracker_ReportsTheProgressOfArm(t *testing.T) {
	m := filledMemory(t)
	for _, want := range []int64{ownBytes, chunkBytes} {
		check(t, m.Arm(t.Context(), false))
		if done, total := m.Progress(); done != want || total != want {
			t.Errorf("progress: %d of %d bytes, want all of %d", done, total, want)
		}
		m.fill(maxUnits, 1, 2)
	}
}
