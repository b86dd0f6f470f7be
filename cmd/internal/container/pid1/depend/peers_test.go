package depend

import (
	"slices"
	"testing"
)

func TestDecode_TakesOnlyWholeFramesOfItsCluster(t *testing.T) {
	own, other := &Peers{secret: []byte("own")}, &Peers{secret: []byte("other")}
	frame := own.encode("db", Healthy)
	if guest, s, valid := own.decode(frame); guest != "db" || s != Healthy || !valid {
		t.Errorf("got %q, %d and %t", guest, s, valid)
	}
	bad := [][]byte{other.encode("db", Healthy), own.encode("db", Unstartable+1)}
	for bit := range 8 * len(frame) {
		flipped := slices.Clone(frame)
		flipped[bit/8] ^= 1 << (bit % 8)
		bad = append(bad, flipped, frame[:bit/8])
	}
	for _, frame := range bad {
		if _, _, valid := own.decode(frame); valid {
			t.Errorf("%q passes", frame)
		}
	}
}
