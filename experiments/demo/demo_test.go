package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// TestLong_Demo runs the whole demo. Its control takes as long again, and is left to "make demo-control":
// TestLong_Cut_OneNodeIsLate in package trials shows that the canary misses omitted frames, and TestVerdict that the demo
// then fails. It takes about 2 minutes.
func TestLong_Demo(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage)
	image := mustrun.GuestDir(t)
	fermata := filepath.Join(t.TempDir(), "fermata")
	if err := labrun.Build(t.Context(), fermata); err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp("", "fermata-demo-") // the paths of sockets must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	r, err := perform(t.Context(), options{
		Fermata: fermata, GuestDir: image, Dir: filepath.Join(dir, "lab"), Guests: 4, Quick: true,
	}, t.Output())
	if err != nil {
		t.Fatal(err)
	}
	var table strings.Builder
	r.writeTable(&table)
	t.Log(table.String())
	if err := r.verdict(false); err != nil {
		t.Error(err)
	}
}
