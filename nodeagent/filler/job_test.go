package filler

import (
	"os"
	"path/filepath"
	"testing"
)

// Without jobs, the agent would take all memory and disks for complete, and would never start the filler again.
func TestJobs_AreUnknownWithoutTheStateDirectory(t *testing.T) {
	guests := filepath.Join(t.TempDir(), "guests")
	for _, mounted := range []bool{false, true} {
		_, all := Client{GuestsDir: guests}.Sync(t.Context(), Settings{})
		_, disks := JobsOf(filepath.Join(guests, "a"))
		_, memory := MemoryDirOf(filepath.Join(guests, "a"))
		for what, err := range map[string]error{"all": all, "disks": disks, "memory": memory} {
			if (err == nil) != mounted {
				t.Errorf("mounted %t, jobs for %s: error %v", mounted, what, err)
			}
		}
		if err := os.MkdirAll(guests, 0o700); err != nil {
			t.Fatal(err)
		}
	}
}
