package imagelock_test

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fermata/internal/imagelock"
	"fermata/protocol/mustrun"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// TestRead_AgreesWithQEMU locks an image before and after one of QEMU's tools.
func TestRead_AgreesWithQEMU(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	path := filepath.Join(t.TempDir(), "image")
	must(t, os.WriteFile(path, make([]byte, 4096), 0o600))
	f, err := os.Open(path)
	must(t, err)
	must(t, imagelock.Read(f))
	if out, err := exec.Command("qemu-io", "-r", "-f", "raw", "-c", "read 0 512", path).CombinedOutput(); err != nil {
		t.Errorf("a reader: %v: %s", err, out)
	}
	out, err := exec.Command("qemu-io", "-f", "raw", "-c", "write 0 512", path).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "lock") {
		t.Errorf("a writer: %v: %s, want a refusal", err, out)
	}
	must(t, f.Close())

	writer := exec.Command("qemu-io", "-f", "raw", path)
	input, err := writer.StdinPipe()
	must(t, err)
	prompt, err := writer.StdoutPipe()
	must(t, err)
	must(t, writer.Start())
	defer func() { must(t, errors.Join(input.Close(), writer.Wait())) }()
	_, err = io.ReadFull(prompt, make([]byte, 1))
	must(t, err)
	f, err = os.Open(path)
	must(t, err)
	if err := imagelock.Read(f); !errors.Is(err, imagelock.ErrWriter) {
		t.Errorf("beside a writer: %v, want ErrWriter", err)
	}
	must(t, f.Close())
}
