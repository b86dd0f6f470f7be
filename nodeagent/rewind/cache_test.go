package rewind

import (
	"testing"

	"fermata/imageio/object"
)

func TestCache_GrowsWithTheGuests(t *testing.T) {
	const perGuest = guestBytes / object.LeafBytes
	spare, reads := make([]byte, object.LeafBytes), 0
	readAll := func(s Source) int {
		reads = 0
		for i := range perGuest + 1 {
			data, err := s.leaf(object.ID{1, byte(i)}, spare, func(into []byte) error {
				into[0] = byte(i)
				reads++
				return nil
			})
			if err != nil || data[0] != byte(i) {
				t.Fatalf("leaf %d has other content: %v", i, err)
			}
		}
		return reads
	}
	cache := &Cache{}
	for i, step := range []struct{ guests, reads int }{{1, perGuest + 1}, {1, 1}, {2, 1}, {2, 0}} {
		if got := readAll(Source{Cache: cache, Guests: step.guests}); got != step.reads {
			t.Errorf("rollback %d, of %d guests, has read %d leaves, want %d", i+1, step.guests, got, step.reads)
		}
	}
}
