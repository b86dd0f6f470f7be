package witness

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// group is the cgroup of the drivers, or of the other test commands, until it is killed. Unlike a process group, it
// also holds what they start with setsid or timeout, or leave behind.
type group struct {
	dir    *os.File // nil: the kernel cannot kill a cgroup (before Linux 5.14); a start may use it after the kill
	killed bool     // guarded by Witness.mu
}

const killFile = "cgroup.kill"

func newGroup() *group {
	g := &group{}
	path, err := os.MkdirTemp("/sys/fs/cgroup", "tests-")
	if err == nil && unix.Access(filepath.Join(path, killFile), unix.W_OK) == nil && os.Chmod(path, 0o755) == nil {
		g.dir, _ = os.Open(path) // without it, only process groups are killed
	}
	return g
}

// groupOf returns the group for a driver, or for another command. The caller holds the lock.
func (w *Witness) groupOf(drivers bool) *group {
	if g := w.groups[drivers]; g == nil || g.killed {
		w.groups[drivers] = newGroup()
	}
	return w.groups[drivers]
}

// kill ends all processes of a group, which may be nil. The caller holds the lock.
func (w *Witness) kill(g *group) {
	if g == nil {
		return
	}
	for r := range w.running {
		if r.group == g {
			r.kill()
		}
	}
	if g.killed = true; g.dir != nil {
		_ = os.WriteFile(filepath.Join(g.dir.Name(), killFile), []byte("1"), 0) // only an empty one can have been removed
	}
}
