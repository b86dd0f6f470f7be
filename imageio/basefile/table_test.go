package basefile

import (
	"testing"

	"fermata/imageio/object"
)

// TestScanner_ListsWholePartsWhileThereIsRoom scans four parts, of which the second is empty and the
// last does not fit.
func TestScanner_ListsWholePartsWhileThereIsRoom(t *testing.T) {
	const pieces = 16 // in a part
	room := int64(2*pieces+3) * PageCost
	s := Scanner{Reserve: func(bytes int64) bool { room -= bytes; return room >= 0 }}
	piece := make([]byte, PartPages/pieces*object.PageBytes)
	page := piece[len(piece)-object.PageBytes:]
	for n := range 4 * pieces {
		if page[0] = byte(n + 1); n/pieces == 1 {
			page[0] = 0
		}
		s.Add(piece)
	}
	table, complete := s.Table()
	if complete || table.Bytes() != 2*pieces*PageCost {
		t.Fatalf("table of %d bytes, complete: %t; want two parts", table.Bytes(), complete)
	}
	for n := range 4 * pieces {
		page[0] = byte(n + 1)
		i, ok := table.Find(object.Sum(page))
		if ok != (n/pieces%2 == 0) || ok && table.Parts[i].Offset(n%pieces) != int64((n+1)*len(piece)-len(page)) {
			t.Errorf("the page of piece %d: found %t, in part %d", n, ok, i)
		}
	}
}
