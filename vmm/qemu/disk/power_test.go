package disk

import "testing"

// TestMark_Flushed tells the guest's flushes from QEMU's. At the mark, the log has 5 entries, of which 4 is a flush.
func TestMark_Flushed(t *testing.T) {
	before := Mark{logged: 5, flushes: 100}
	for name, c := range map[string]struct {
		stopped Mark
		flushes []uint64
		want    uint64
	}{
		"only the stop has flushed":         {Mark{flushes: 100}, []uint64{4, 9}, 4},
		"a checkpoint has flushed, too":     {Mark{flushes: 100, resumes: 1}, []uint64{4, 7, 9}, 4},
		"the guest has flushed last":        {Mark{flushes: 101}, []uint64{4, 9}, 9},
		"it has written after its flush":    {Mark{flushes: 101}, []uint64{4, 7, 9}, 7},
		"its flush had nothing to do":       {Mark{flushes: 101}, []uint64{4}, 4},
		"it has run after a checkpoint":     {Mark{flushes: 101, resumes: 1}, []uint64{4, 7, 9}, 9},
		"it has run after another fault":    {Mark{flushes: 101, failing: true}, []uint64{4, 7, 9}, 9},
		"each of its writes flushes itself": {Mark{flushes: 100, uncached: true}, []uint64{4, 9}, 9},
	} {
		if got := before.flushed(c.stopped, c.flushes); got != c.want {
			t.Errorf("%s: %d entries survive, want %d", name, got, c.want)
		}
	}
	if got := (Mark{}).flushed(Mark{}, []uint64{3}); got != 0 {
		t.Errorf("%d entries survive although the guest has never flushed", got)
	}
}
