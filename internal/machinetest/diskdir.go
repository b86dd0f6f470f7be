package machinetest

import (
	"os"
	"testing"
)

// DiskDir is like t.TempDir, but the directory is on the machine's disk even if TMPDIR is in memory.
func DiskDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("/var/tmp", "fermata-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}
