package gateway

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestHostsFile_IsReadOnlyWhenItMayHaveChanged(t *testing.T) {
	f := &hostsFile{path: filepath.Join(t.TempDir(), "hosts")}
	old := time.Now().Add(-time.Hour)
	for _, step := range []struct {
		address string
		stamp   time.Time
		want    string
	}{
		{"192.0.2.1", old, "192.0.2.1"},
		{"192.0.2.2", old, "192.0.2.1"}, // only a reader would notice
		{"192.0.2.3", old.Add(time.Second), "192.0.2.3"},
		{"192.0.2.44", old.Add(time.Second), "192.0.2.44"},
	} {
		must(t, errors.Join(
			os.WriteFile(f.path, []byte(step.address+" head\n"), 0o600), os.Chtimes(f.path, step.stamp, step.stamp)))
		if got := f.table().addresses["head"]; len(got) != 1 || got[0].String() != step.want {
			t.Errorf("the file has %s: got %v, want %s", step.address, got, step.want)
		}
	}
	must(t, os.Remove(f.path))
	if got := f.table().addresses; len(got) != 0 {
		t.Errorf("without the file: %v", got)
	}
}
