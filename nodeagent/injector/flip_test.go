package injector

import (
	"slices"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
)

// holed is RAM with a hole between its two parts.
var holed = []vmm.Span{{Guest: 0, Host: 0x7000, Bytes: 0x100}, {Guest: 0x200, Host: 0x9000, Bytes: 0x100}}

func draw(seed uint64, guest string, r *api.MemoryRange, count uint64) ([]bit, error) {
	s := &strike{Name: guest, Fault: &api.Fault{Seed: seed}}
	return chooseBits(s.rand(), within(holed, r), count)
}

func TestChooseBits_TakesEachBitOfTheRangeOnce(t *testing.T) {
	across := &api.MemoryRange{Start: 0xff, Bytes: 0x102} // the last byte of one part, and the first of the other
	bits, err := draw(1, "g1", across, 16)
	if err != nil {
		t.Fatal(err)
	}
	for n := range uint8(8) {
		for _, want := range []bit{{0xff, 0x70ff, n}, {0x200, 0x9000, n}} {
			if !slices.Contains(bits, want) {
				t.Errorf("bits %x lack %x", bits, want)
			}
		}
	}
	for r, count := range map[*api.MemoryRange]uint64{across: 17, {Start: 0x100, Bytes: 0x100}: 1} {
		if _, err := draw(1, "g1", r, count); fault.ClassOf(err) != fault.Invalid {
			t.Errorf("%d bits in %v: %v, want class invalid", count, r, err)
		}
	}
}

func TestChooseBits_FollowsTheSeedAndTheGuest(t *testing.T) {
	of := func(seed uint64, guest string) []bit {
		bits, err := draw(seed, guest, nil, 8)
		if err != nil {
			t.Fatal(err)
		}
		return bits
	}
	first := of(1, "g1")
	if !slices.Equal(first, of(1, "g1")) || slices.Equal(first, of(2, "g1")) || slices.Equal(first, of(1, "g2")) {
		t.Errorf("seed 1 gives %x and %x, seed 2 %x, another guest %x", first, of(1, "g1"), of(2, "g1"), of(1, "g2"))
	}
}
