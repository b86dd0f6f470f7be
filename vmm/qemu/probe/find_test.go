package probe

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
)

func TestFind_FallsBackOnlyWithoutAName(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	usual, err := exec.LookPath(DefaultBinary)
	if err != nil {
		t.Fatal(err)
	}
	fallback := filepath.Join(t.TempDir(), filepath.Base(rhelBinary))
	if err := os.Symlink(usual, fallback); err != nil {
		t.Fatal(err)
	}
	if path, err := find("", fallback); path != usual {
		t.Errorf("with QEMU in PATH: %q, %v; want %s", path, err, usual)
	}
	t.Setenv("PATH", t.TempDir())
	if path, err := find("another-qemu", fallback); err == nil {
		t.Errorf("found %s in place of a binary that was named", path)
	}
	if _, err := find("", fallback+"-gone"); err == nil || !strings.Contains(err.Error(), fallback+"-gone") {
		t.Errorf("without any QEMU: %v, want an error that names the fallback", err)
	}
	path, err := find("", fallback)
	if path != fallback {
		t.Fatalf("without QEMU in PATH: %q, %v; want %s", path, err, fallback)
	}
	info, err := Binary(t.Context(), path, nil)
	if err != nil || len(info.TCG.Features) == 0 {
		t.Fatalf("a binary whose name ends in kvm has the features %q under TCG (%v)", info.TCG.Features, err)
	}
	// The coordinator writes these flags by itself, and would refuse them if they were missing.
	for _, flag := range append(info.TCG.Features, "invtsc", "host-phys-bits", "avx512f") {
		if !slices.Contains(info.CPUFlags, flag) {
			t.Errorf("the CPU flags lack %s", flag)
		}
	}
}
