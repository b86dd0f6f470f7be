package capture

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/internal/spill"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/uffd"
)

// hugeMemory returns anonymous memory whose first chunks are on huge pages. The others do not exist yet.
func hugeMemory(t *testing.T, chunks int) *ownMemory {
	t.Helper()
	mustrun.Need(t, mustrun.HugePages)
	m := trackOwn(t, true)
	m.fill(0, chunks*maxUnits, 1)
	check(t, unix.Madvise(m.mem[:chunks*chunkBytes], unix.MADV_COLLAPSE)) // a fault may have found no huge page
	check(t, m.regions[0].readFrom(os.Getpid()))
	return m
}

func (m *ownMemory) wantHuge(when string) {
	m.t.Helper()
	huge, err := uffd.HugeBytes(os.Getpid(), uffd.Range{Addr: m.regions[0].addr, Len: ownBytes})
	if err != nil || huge != ownBytes {
		m.t.Errorf("%s: %d of %d bytes are on huge pages, %v", when, huge, ownBytes, err)
	}
}

func (m *ownMemory) scatter(value byte) {
	for page := int(value); page < ownPages; page += maxUnits {
		m.fill(page, 1, value)
	}
}

func TestTracker_KeepsHugePagesWhole(t *testing.T) {
	m := hugeMemory(t, ownBytes/chunkBytes)
	m.scatter(2)
	check(t, m.checkpoint(func() { m.scatter(3) }, func() { m.scatter(4) }))
	m.wantHuge("after writes before and after a cut")
	check(t, m.checkpoint(nothing, nothing))
	_, err := m.PutBack(t.Context(), "ram0", pageBytes, make([]byte, pageBytes), make([]byte, pageBytes))
	check(t, err)
	m.wantHuge("after a rollback")
}

func TestSnapshot_OpensAHugePageWholeForAWriterThatHasWaited(t *testing.T) {
	m := hugeMemory(t, ownBytes/chunkBytes)
	m.budget = NewBudget(0)
	written := make(chan struct{})
	check(t, m.checkpoint(nothing, func() {
		go func() { defer close(written); m.scatter(2) }()
		waittest.Until(t, longPatience, "the writer to wait", m.cut.Load().Urgent)
	}))
	<-written
	m.wantHuge("after the sweep has released a writer")
}

func TestTracker_MendsTheHugePagesThatItHasSplit(t *testing.T) {
	m := hugeMemory(t, 2)
	m.SetFine(true)
	check(t, m.checkpoint(nothing, func() { m.scatter(2) }))
	m.SetFine(false)
	m.fill(0, ownPages, 3)
	m.mustCheckpoint()
	m.wantHuge("after frequent cuts, and the first use of a hole")
}

func TestTracker_MendsLaterWhatItHadNoTimeFor(t *testing.T) {
	m := hugeMemory(t, ownBytes/chunkBytes)
	m.SetFine(true)
	check(t, m.checkpoint(nothing, func() { m.scatter(2) }))
	m.SetFine(false)
	m.fill(0, ownPages, 3)
	m.mendTime = 0
	m.mustCheckpoint()
	m.mendTime = mendTime
	check(t, m.checkpoint(nothing, func() { m.scatter(4) }))
	m.wantHuge("after a checkpoint before which nothing was written")
	m.mustCheckpoint()
}

func TestTracker_NoticesTheFirstWriteToAHoleAmongHugePages(t *testing.T) {
	m := hugeMemory(t, 1)
	check(t, m.checkpoint(nothing, func() { m.fill(maxUnits+5, 1, 2) }))
	m.SetFine(true)
	check(t, m.checkpoint(func() { m.fill(2*maxUnits+5, 1, 3) }, func() { m.fill(2*maxUnits+300, 1, 4) }))
	m.mustCheckpoint()
}

func TestSnapshot_TakesNoHoleAmongHugePages(t *testing.T) {
	mustrun.Need(t, mustrun.Root) // others see no page frames
	m := hugeMemory(t, 1)
	if m.mustCheckpoint(); m.stats().TakenBytes != chunkBytes {
		t.Errorf("the cut has taken %d bytes, want the one chunk that exists", m.stats().TakenBytes)
	}
}

// QEMU may write to several chunks before it reports that its guest runs again, and no sweep begins before that.
func TestSnapshot_SplitsHugePagesRatherThanSpendItsLastSlab(t *testing.T) {
	m, hang := hugeMemory(t, ownBytes/chunkBytes), make(chan struct{})
	defer close(hang)
	m.budget = newSpilling(t, 1, func(c *spill.Config) {
		c.Room = func() (int64, error) { <-hang; return 0, nil }
	}).Budget
	check(t, m.checkpoint(nothing, func() { m.scatter(2) }))
}
