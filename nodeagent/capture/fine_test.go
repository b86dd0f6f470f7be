package capture

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"fermata/imageio/extent"
	"fermata/protocol/wait/waittest"
)

func fineMemory(t *testing.T, anonymous bool) *ownMemory {
	t.Helper()
	m := trackOwn(t, anonymous)
	m.fill(0, ownPages, 1)
	m.SetFine(true)
	m.mustCheckpoint()
	return m
}

// fineCut takes a cut of which it reads only the changed pages, and returns their size. It calls disturb before and
// after each step.
func (m *ownMemory) fineCut(keep bool, disturb func()) int64 {
	m.t.Helper()
	disturb()
	check(m.t, m.Arm(m.t.Context(), false))
	disturb()
	c, err := m.Snapshot(longPatience, nil)
	check(m.t, err)
	defer func() { check(m.t, c.Close()) }()
	want, got := bytes.Clone(m.mem), bytes.Clone(m.kept)
	disturb()
	src, err := c.Source("ram0")
	check(m.t, err)
	for e := range src.Changed().All() {
		_, err := src.ReadAt(got[e.Off:e.End()], e.Off)
		check(m.t, err)
	}
	disturb()
	check(m.t, src.Release(src.Data()))
	disturb()
	if check(m.t, c.Whole(m.t.Context())); !bytes.Equal(got, want) {
		m.t.Fatalf("cut %d has missed a write outside %s", c.number, src.Changed())
	}
	if keep {
		c.Keep()
		m.kept = got
	}
	return src.Changed().Bytes()
}

func TestFine_NamesLittleMoreThanWasWritten(t *testing.T) {
	m := fineMemory(t, false)
	for i := range 2 * denseFaults {
		m.fill(10+50*i, 1, 2)
	}
	for _, want := range []int64{2 * denseFaults * captureStep, 0} {
		if read := m.fineCut(true, nothing); read != want {
			t.Errorf("%d bytes have changed, want %d", read, want)
		}
	}
	check(t, m.Touch("ram0", extent.Of(extent.Extent{Len: 1})))
	if read := m.fineCut(true, nothing); read != chunkBytes {
		t.Errorf("%d bytes have changed after Touch, want its chunk", read)
	}
}

func TestFine_MissesNoWrite(t *testing.T) {
	for _, anonymous := range []bool{false, true} {
		m, rng := fineMemory(t, anonymous), rand.New(rand.NewPCG(1, 2))
		for range 24 {
			m.SetFine(rng.IntN(20) > 0)
			m.fineCut(rng.IntN(8) > 0, func() { m.fill(rng.IntN(ownPages-8), rng.IntN(8), byte(rng.Uint32())) })
		}
	}
}

func TestFine_ReleaseFreesAWriterOfAPageThatIsNotRead(t *testing.T) {
	m := fineMemory(t, false)
	m.fill(0, 1, 2)
	m.budget.take(m.budget.Free())
	check(t, m.Arm(t.Context(), false))
	c, err := m.Snapshot(longPatience, nil)
	check(t, err)
	written := make(chan struct{})
	go func() {
		defer close(written)
		m.fill(100, 1, 3)
	}()
	waittest.Until(t, longPatience, "the writer to wait", c.Urgent)
	src, err := c.Source("ram0")
	check(t, err)
	if check(t, src.Release(src.Data())); c.Urgent() {
		t.Error("the writer still waits")
	}
	check(t, c.Close())
	<-written
}
