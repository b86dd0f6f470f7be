package capture

import "testing"

// A QEMU whose first write finds no room does not answer "cont", and no sweep begins before that answer.
func TestPool_WarmLeavesRoomForOtherGuests(t *testing.T) {
	budget := NewBudget(2 * warmBytes)
	for guest := range 8 {
		p := newPool(budget, pageBytes)
		defer p.close()
		p.warm(warmBytes)
		if _, _, ok := p.take(0, noSlot); !ok {
			t.Fatalf("guest %d has no room for its first pre-image", guest+1)
		}
	}
}
