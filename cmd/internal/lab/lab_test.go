package lab

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestRun_FailureLeavesNothingOutsideItsDirectory: a lab that cannot start ends a guest that has no
// agent, and removes the directory for guest memory. The guest is a shell in the guise of QEMU.
func TestRun_FailureLeavesNothingOutsideItsDirectory(t *testing.T) {
	t.Setenv(namespaceMark, "1") // Run fails before it needs the namespace
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	cfg := Config{Dir: filepath.Join(dir, "lab"), Repository: filepath.Join(file, "repository")}
	memory := layoutOf(cfg.Dir).memory
	guest, end := disguised(t, filepath.Join(dir, "qemu-system-test"), filepath.Join(memory, "n1", "ram"))
	err := Run(t.Context(), cfg)
	if err == nil || !strings.Contains(err.Error(), "not a directory") {
		t.Fatalf("a repository below a file: %v", err)
	}
	if _, err := os.Stat(memory); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("%s: %v, want nothing there", memory, err)
	}
	end()
	if err := guest.Wait(); err == nil {
		t.Error("the guest was left running")
	}
}

// disguised runs a shell as the program exe, with the file ram open. It succeeds when end is called.
func disguised(t *testing.T, exe, ram string) (shell *exec.Cmd, end func()) {
	t.Helper()
	program, err := os.ReadFile("/bin/sh")
	must(t, err)
	must(t, os.WriteFile(exe, program, 0o700))
	must(t, os.MkdirAll(filepath.Dir(ram), 0o700))
	memory, err := os.Create(ram)
	must(t, err)
	defer memory.Close()
	shell = exec.Command(exe, "-c", "read line; exit 0")
	shell.ExtraFiles = []*os.File{memory}
	in, err := shell.StdinPipe()
	must(t, err)
	must(t, shell.Start())
	return shell, func() { _ = in.Close() } // fails if the shell has ended
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
