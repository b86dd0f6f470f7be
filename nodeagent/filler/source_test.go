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
