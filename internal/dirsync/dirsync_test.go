package dirsync

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"
)

// The tests of imageio/vfs/crashfs show that these calls suffice on Lustre.
func TestThroughFiles_LeavesARealDirectoryAsItWas(t *testing.T) {
	path, old := t.TempDir(), time.Unix(1e9, 0)
	file := filepath.Join(path, "file")
	err := errors.Join(os.WriteFile(file, []byte("x"), 0o400), os.Symlink("file", filepath.Join(path, "link")),
		syscall.Mkfifo(filepath.Join(path, "pipe"), 0o600), os.Chtimes(file, old, old), os.Chtimes(path, old, old))
	dir, openErr := os.Open(path)
	if err := errors.Join(err, openErr); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = dir.Close() }()
	d := osDirectory{dir}
	if err := d.syncKeepingTime(); err != nil {
		t.Error(err)
	}
	if info, err := dir.Stat(); err != nil || !info.ModTime().Equal(old) {
		t.Errorf("the directory has lost its time: %v, %v", info, err)
	}
	for name, want := range map[string]bool{"file": true, "link": false, "pipe": false, "missing": false} {
		if done, err := throughExisting(d, name); done != want || err != nil {
			t.Errorf("through %s: %t, %v", name, done, err)
		}
	}
	if info, err := os.Stat(file); err != nil || info.Mode() != fs.FileMode(0o400) || !info.ModTime().Equal(old) {
		t.Errorf("the file has changed: %v, %v", info, err)
	}
	names, err := d.Names()
	if slices.Sort(names); err != nil || !slices.Equal(names, []string{"file", "link", "pipe"}) {
		t.Errorf("the directory has %v, %v", names, err)
	}
}
