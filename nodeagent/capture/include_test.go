package capture

import (
	"bytes"
	"testing"

	"fermata/imageio/extent"
	"fermata/protocol/mustrun"
)

func TestInclude_ConcernsOneCut(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	w := startWriter(t, 4*chunkBytes)
	w.stop()
	tr := track(t, w, NewBudget(64<<20))
	check(tr.Begin(t.Context()))
	first := extent.Of(extent.Extent{Len: chunkBytes})
	var src *Source
	for _, included := range []extent.Set{first, {}, first} {
		if src != nil {
			check(src.cut.Close())
		}
		check(tr.Arm(t.Context(), false))
		check(tr.Include("ram0", included))
		c, err := tr.Snapshot(longPatience, nil)
		check(err)
		src, err = c.Source("ram0")
		if check(err); !src.Data().Equal(included) || !src.Changed().Empty() {
			t.Errorf("the cut takes %v, and %v has changed; want only %v taken", src.Data(), src.Changed(), included)
		}
	}
	want, got := w.memory()[:chunkBytes], make([]byte, chunkBytes)
	w.cont()
	w.awaitWrites(100)
	_, err := src.ReadAt(got, 0)
	if check(err); !bytes.Equal(got, want) {
		t.Error("the included chunk is not as it was at the cut")
	}
	check(src.cut.Close())
}
