package harness

import (
	"slices"
	"testing"
	"time"

	"fermata/cmd/internal/container/pid1/testimony"
)

func TestSalvage_NeverOverlooksAViolation(t *testing.T) {
	frames := func(index int, kind testimony.Kind) []byte {
		return testimony.Frames(testimony.Place{Boot: 1, Index: index}, testimony.Record{Kind: kind, Name: "m"})
	}
	// The first record is in the checkpoint, and so on no console.
	read := func(parts ...[]byte) (violated bool, err error) {
		var l ledger
		l.enter(testimony.Place{Boot: 1}, testimony.Record{Kind: testimony.SetUp}, time.Time{})
		err = l.salvage(slices.Concat(parts...), func(boot uint32) bool { return boot == 2 }, time.Time{})
		return l.has(testimony.Violated, "m"), err
	}
	bad := frames(1, testimony.Violated)
	if violated, err := read(bad[:40], bad, frames(2, testimony.Held)); !violated || err != nil {
		t.Errorf("a write that was repeated: %v, %v", violated, err)
	}
	if _, err := read(frames(2, testimony.Held)); err == nil {
		t.Error("a gap is no error")
	}
	if _, err := read(bad[:40]); err == nil {
		t.Error("a torn record is no error")
	}
	for i := range bad {
		for _, noise := range []string{"", "0", "[ 1.5] eth0: link up\r\n"} {
			for lost := range 2 {
				if violated, err := read(bad[:i], []byte(noise), bad[i+lost:]); !violated && err == nil {
					t.Errorf("%q in place of %d bytes at %d gives a pass", noise, lost, i)
				}
			}
		}
	}
}
