package vmmtest

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

// IdleBIOS returns the path of a firmware that halts the processor.
func IdleBIOS(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "bios")
	if err := os.WriteFile(path, bytes.Repeat([]byte{0xf4}, 64<<10), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}
