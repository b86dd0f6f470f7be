package joiner

import (
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/internal/machinetest"
)

func TestMayPin_TrustsOnlyCopiesFromKnownFileSystems(t *testing.T) {
	// The holder would inherit any file that the shell of the tests has left open.
	if err := unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		path  string
		flags int
		want  bool
	}{
		"tmpfs":       {filepath.Join(machinetest.MemoryDir(t), "disk"), os.O_CREATE | os.O_RDWR, false},
		"direct I/O":  {filepath.Join(machinetest.DiskDir(t), "disk"), os.O_CREATE | os.O_RDWR | unix.O_DIRECT, true},
		"another one": {"/proc/version", os.O_RDONLY, true},
	} {
		t.Run(name, func(t *testing.T) {
			f, err := os.OpenFile(c.path, c.flags, 0o600)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = f.Close() }()
			holder := exec.Command("sh", "-c", "echo; kill -STOP $$")
			holder.Stdin = f
			out, err := holder.StdoutPipe()
			if err == nil {
				err = holder.Start()
			}
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _, _ = holder.Process.Kill(), holder.Wait() }()
			if _, err := out.Read(make([]byte, 1)); err != nil { // it has closed its libraries
				t.Fatal(err)
			}
			if got := mayPin(holder.Process.Pid); got != c.want {
				t.Errorf("mayPin = %t, want %t", got, c.want)
			}
		})
	}
}
