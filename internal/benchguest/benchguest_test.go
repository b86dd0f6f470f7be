package benchguest

import (
	"bytes"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"fermata/protocol/mustrun"
)

func TestOpen_BytesMatchSource(t *testing.T) {
	mustrun.Need(t, mustrun.Tools)
	path := filepath.Join(t.TempDir(), "guest.bin")
	if out, err := exec.Command("sh", "build.sh", path).CombinedOutput(); err != nil {
		t.Fatalf("build.sh: %v\n%s", err, out)
	}
	built, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	f, err := Open()
	if err != nil {
		t.Fatal(err)
	}
	held, err := io.ReadAll(f)
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(held, built) {
		t.Error("guest.bin differs from guest.S; run go generate ./internal/benchguest")
	}
}
