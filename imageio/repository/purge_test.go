package repository_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"fermata/imageio/repository"
	"fermata/imageio/stats"
)

func TestPurgeWarning_ComesDespiteADamagedManifest(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "r")
	r := mustCreate(t, repository.Config{Dir: dir})
	firstGeneration(t, r)
	manifests, err := filepath.Glob(filepath.Join(dir, "*", "web", "*.outcome"))
	if err != nil || len(manifests) != 1 {
		t.Fatalf("manifests: %v, %v", manifests, err)
	}
	if err := os.Truncate(manifests[0], 50); err != nil {
		t.Fatal(err)
	}
	if warning, err := stats.PurgeWarning(t.Context(), r, time.Hour, time.Now().Add(time.Hour)); warning == "" {
		t.Errorf("no warning: %v", err)
	}
}
