package process

import (
	"strings"
	"testing"
)

func TestParseStat(t *testing.T) {
	const tail = " 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 4711 20 21"
	s, err := parseStat("42 (qemu) (x) S" + tail)
	if err != nil || s.started != 4711 || s.zombie {
		t.Errorf("parsed %+v, %v, want start time 4711 and no zombie", s, err)
	}
	if s, err := parseStat("42 (qemu) Z" + tail); err != nil || !s.zombie {
		t.Errorf("parsed %+v, %v, want a zombie", s, err)
	}
	for _, bad := range []string{"", "42 qemu S 1", "42 (qemu) S 1 2", "42 (qemu) S" + strings.Replace(tail, "4711", "x", 1)} {
		if _, err := parseStat(bad); err == nil {
			t.Errorf("%q was accepted, want an error", bad)
		}
	}
}
