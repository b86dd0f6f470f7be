package doctor

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestRemoveAbandoned_SparesOtherDirectories(t *testing.T) {
	parent := t.TempDir()
	used, err1 := newScratchDir(parent)
	abandoned, err2 := newScratchDir(parent)
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	foreign := filepath.Join(parent, scratchPrefix+"1")
	err := errors.Join(os.Mkdir(foreign, 0o700), os.Mkdir(filepath.Join(abandoned.path, "state"), 0o700),
		abandoned.mark.Close(), removeAbandoned(t.Context(), parent))
	left, _ := filepath.Glob(parent + "/*") // well-formed
	if want := slices.Sorted(slices.Values([]string{used.path, foreign})); err != nil || !slices.Equal(left, want) {
		t.Errorf("left %q, %v; want %q", left, err, want)
	}
	if err := used.Close(); err != nil {
		t.Error(err)
	}
}
