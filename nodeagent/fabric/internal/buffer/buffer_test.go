package buffer

import (
	"bytes"
	"testing"
)

func TestClassOf_FitsEveryLengthClosely(t *testing.T) {
	var capacities [classes]int
	for n := 1; n <= Max; n++ {
		class, capacity := classOf(n)
		if capacities[class] == 0 {
			capacities[class] = capacity
		}
		if capacity != capacities[class] || capacity < n || capacity > n+max(n/8, 15) {
			t.Fatalf("%d bytes get %d in class %d, which has %d", n, capacity, class, capacities[class])
		}
	}
}

func TestPut_Poisons(t *testing.T) {
	var p Pool
	b := p.Get(100)
	kept := b.Bytes
	p.Put(b)
	if !bytes.HasPrefix(kept, []byte("poison")) {
		t.Errorf("the buffer still begins with % x", kept[:8])
	}
}
