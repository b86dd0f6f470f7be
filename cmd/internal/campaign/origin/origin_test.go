package origin

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/apptainer/sif/v2/pkg/sif"

	"fermata/cmd/internal/container/imagetest"
)

func TestCompare_KnowsASIFByItsContent(t *testing.T) {
	path := filepath.Join(t.TempDir(), "solver.sif")
	imagetest.WriteSIF(t, path, sif.FsSquash, "amd64", "first")
	marks := mark(t.Context(), nil, []string{container + path})

	content, err := os.ReadFile(path)
	imagetest.Must(t, err)
	imagetest.Must(t, os.WriteFile(path+".copy", content, 0o400))
	imagetest.Must(t, os.Rename(path+".copy", path))
	if changed, unknown := marks.Compare(t.Context(), nil); changed != nil || unknown != nil {
		t.Errorf("of a copy, %q has changed, and %q is unknown", changed, unknown)
	}

	imagetest.Must(t, os.Remove(path))
	imagetest.WriteSIF(t, path, sif.FsSquash, "amd64", "other")
	if changed, _ := marks.Compare(t.Context(), nil); len(changed) != 1 {
		t.Errorf("of another image, %q has changed", changed)
	}
}
