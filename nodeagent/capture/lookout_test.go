package capture

import (
	"slices"
	"testing"

	"fermata/imageio/extent"
)

// wantQuiet looks once, and counts what it finds as stored.
func wantQuiet(t *testing.T, l *Lookout, left uint32, want ...int) {
	t.Helper()
	check(t, l.Look(t.Context(), left))
	var got []int
	for _, o := range l.Quiet(ownBytes) {
		got = slices.AppendSeq(got, chunksOf(o.Data()))
		l.Stored(o)
	}
	if !slices.Equal(got, want) {
		t.Fatalf("chunks %v are worth storing, want %v", got, want)
	}
}

func TestLookout_FindsWhatHasStoppedChanging(t *testing.T) {
	m := filledMemory(t)
	m.mustCheckpoint()
	l := m.Lookout(func() Hidden { return nil })
	m.fill(0, 2*maxUnits, 2)
	wantQuiet(t, l, 0)
	m.fill(maxUnits, 1, 3)
	wantQuiet(t, l, 0, 0)
	wantQuiet(t, l, 7) // one quiet look says little about the next seven
	wantQuiet(t, l, 6, 1)

	m.fill(0, 1, 4) // it was stored in vain, and must now be quiet twice as long
	wantQuiet(t, l, 0)
	wantQuiet(t, l, 0)
	wantQuiet(t, l, 0, 0)
	m.mustCheckpoint()
}

func TestLookout_ReadsNoSecret(t *testing.T) {
	m := filledMemory(t)
	m.mustCheckpoint()
	var hidden Hidden
	l := m.Lookout(func() Hidden { return hidden })
	m.fill(0, 3*maxUnits, 2)
	wantQuiet(t, l, 0)
	check(t, l.Look(t.Context(), 0))
	o := l.Quiet(ownBytes)[0]
	hidden = Hidden{"ram0": extent.Of(extent.Extent{Len: pageBytes})}
	m.fill(maxUnits, 1, 9)
	for i, want := range []byte{0, 0, 2} {
		got := []byte{7}
		if _, err := o.ReadAt(got, int64(i)*chunkBytes); err != nil || got[0] != want {
			t.Errorf("chunk %d begins with %d (%v), want %d", i, got[0], err, want)
		}
	}
	check(t, m.Close())
	if _, err := o.ReadAt(make([]byte, 1), 2*chunkBytes); err == nil {
		t.Error("memory was read after the end of its tracking")
	}
}
