package filler

import (
	"encoding/hex"
	"os"
	"path/filepath"
	"testing"

	"fermata/imageio/basefile"
)

func TestLibrary_AnotherClustersCopyIsGone(t *testing.T) {
	ours := filepath.Join(t.TempDir(), "base")
	if err := os.WriteFile(ours, make([]byte, 4096), 0o600); err != nil {
		t.Fatal(err)
	}
	base := basefile.File{Size: 4096}
	var l library
	for _, path := range []string{ours, ours + ".removed"} {
		l.allow(map[string]string{hex.EncodeToString(base.SHA256[:]): path})
	}
	r, err := l.Open(t.Context(), base)
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
}

// A reader calls Find when it has read wrong pages.
func TestLibrary_AnotherClustersCopyHasChanged(t *testing.T) {
	dir, base := t.TempDir(), basefile.File{Size: 4}
	var l library
	for _, content := range []string{"ours", "else"} {
		path := filepath.Join(dir, content)
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		l.allow(map[string]string{hex.EncodeToString(base.SHA256[:]): path})
	}
	if err := l.Find(t.Context(), base); err != nil {
		t.Fatal(err)
	}
	r, err := l.Open(t.Context(), base)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	got := make([]byte, base.Size)
	if err := r.ReadAt(t.Context(), got, 0); err != nil || string(got) != "ours" {
		t.Errorf("read %q (%v), want our copy", got, err)
	}
}
