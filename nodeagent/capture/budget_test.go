package capture

import (
	"os"
	"strings"
	"testing"
)

func TestBudget_KeepsSlabsUntilACopyNeedsTheirRoom(t *testing.T) {
	b := NewBudget(4 * slabBytes)
	round := func() {
		p := newPool(b, pageBytes)
		defer p.close()
		p.warm(2 * slabBytes)
		for _, bytes := range p.spare {
			if addressOf(bytes)%slabBytes != 0 {
				t.Errorf("a slab at %#x cannot be a huge page", addressOf(bytes))
			}
			bytes[9]++
		}
	}
	if round(); b.idle != 2 {
		t.Fatalf("%d slabs are kept, want 2", b.idle)
	}
	if round(); b.idle != 2 || b.Free() != b.size {
		t.Errorf("after another round, %d slabs are kept, and %d bytes free", b.idle, b.Free())
	}
	rollup, err := os.ReadFile("/proc/self/smaps_rollup")
	check(t, err)
	if _, rest, _ := strings.Cut(string(rollup), "LazyFree:"); strings.Fields(rest)[0] == "0" {
		t.Error("the kernel may not take the idle slabs")
	}
	if !b.take(3*slabBytes) || b.idle != 1 {
		t.Errorf("%d slabs are kept beside a copy, want 1", b.idle)
	}
}
