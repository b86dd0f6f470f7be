package member

import "testing"

func TestTapDrops_CompareOnlyReadingsOfOneDataPlane(t *testing.T) {
	reading := func(plane string, bridged, kernel uint64) tapDrops {
		return tapDrops{map[string]uint64{"g": bridged}, map[string]uint64{"g": kernel}, plane}
	}
	for name, c := range map[string]struct {
		before, after tapDrops
		frames        uint64
		whole         bool
	}{
		"both answered":   {reading("a", 1, 100), reading("a", 3, 110), 12, true},
		"silent at first": {reading("", 1, 0), reading("a", 3, 110), 2, false},
		"silent at last":  {reading("a", 1, 100), reading("", 3, 0), 2, false},
		"always silent":   {reading("", 1, 0), reading("", 3, 0), 2, false},
		"replaced":        {reading("a", 1, 100), reading("b", 3, 101), 2, false},
	} {
		if frames, whole := c.after.since(c.before, "g"); frames != c.frames || whole != c.whole {
			t.Errorf("%s: got %d, %v; want %d, %v", name, frames, whole, c.frames, c.whole)
		}
	}
}
