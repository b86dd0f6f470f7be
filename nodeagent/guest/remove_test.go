package guest

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"fermata/nodeagent/journal"
)

// The journal still works then, so nobody would know of the files afterwards.
func TestRemoveFiles_ReachesAStateDirThatIsAway(t *testing.T) {
	state, away := t.TempDir(), filepath.Join(t.TempDir(), "away")
	j, err := journal.Open(state)
	if err != nil {
		t.Fatal(err)
	}
	h := NewHost(Config{StateDir: state, MemoryDir: t.TempDir(), Journal: j})
	err = errors.Join(os.MkdirAll(h.Dir("c", "ends"), 0o700), os.MkdirAll(h.Dir("c", "stays"), 0o700),
		os.Rename(state, away), h.RemoveFiles("c", "ends"), os.Rename(away, state), j.Close())
	if err != nil {
		t.Fatal(err)
	}
	if left, err := os.ReadDir(h.GuestsDir()); len(left) != 1 || left[0].Name() != "c.stays" {
		t.Errorf("got %v, %v; want only c.stays", left, err)
	}
}
