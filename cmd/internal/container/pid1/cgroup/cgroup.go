// Package cgroup keeps the processes of one run of the program together, to limit them and to kill them all.
// Documentation/admin-guide/cgroup-v2.rst in Linux describes the files.
package cgroup

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/plan"
)

const (
	root     = "/sys/fs/cgroup"
	dir      = root + "/program"
	killFile = dir + "/cgroup.kill"

	period    = 100_000 // microseconds in which a share of the processors is measured
	pollEvery = 10 * time.Millisecond
)

// ErrLacking says that the kernel has no such groups.
var ErrLacking = errors.New("the guest's kernel lacks cgroup.kill, which Linux has since 5.14")

// Group is the cgroup of a run. There is one at a time.
//
// Concurrency: safe for use by several goroutines.
type Group struct {
	table *process.Table

	mu  sync.Mutex // also held during a start, so that no process arrives behind Remove
	dir *os.File   // guarded by mu; nil after Remove
}

// New makes the group.
func New(table *process.Table, l plan.Limits) (*Group, error) {
	if os.MkdirAll(dir, 0o755) != nil || unix.Access(killFile, unix.W_OK) != nil {
		return nil, ErrLacking
	}
	if err := cmp.Or(limit("memory", l.MemoryBytes), limit("cpu", uint64(l.CPUs*period)),
		limit("pids", uint64(l.PIDs))); err != nil {
		return nil, err
	}
	f, err := os.Open(dir)
	return &Group{table: table, dir: f}, err
}

func limit(controller string, most uint64) error {
	if most == 0 {
		return nil
	}
	if err := cmp.Or(os.WriteFile(root+"/cgroup.subtree_control", []byte("+"+controller), 0),
		os.WriteFile(filepath.Join(dir, controller+".max"), fmt.Append(nil, most), 0)); err != nil {
		return fmt.Errorf("limit the program's %s: %w", controller, err)
	}
	return nil
}

// Start starts a process in the group.
func (g *Group) Start(c process.Command) (*process.Process, error) {
	// This reads the beginning of the program. If execve had to wait for a disk that stalls, all of the init would.
	c.As.CanStart(c.Args[0])
	g.mu.Lock()
	defer g.mu.Unlock()
	if c.Cgroup = g.dir; c.Cgroup == nil {
		return nil, errors.New("the program has ended")
	}
	return g.table.Start(c)
}

// Kill sends SIGKILL to all processes, also to those that are just being forked. It must precede Remove.
func (g *Group) Kill() error { return os.WriteFile(killFile, []byte("1"), 0) }

// Remove kills all processes, and waits until they are gone. One that waits for a disk can take any time.
func (g *Group) Remove() error {
	g.mu.Lock()
	err := g.dir.Close()
	g.dir = nil
	g.mu.Unlock()
	for ; err == nil; time.Sleep(pollEvery) {
		if err = cmp.Or(g.Kill(), removeTree(dir)); !errors.Is(err, unix.EBUSY) {
			break
		}
		err = nil
	}
	g.table.Reap() // a zombie would still answer for the number in a PID file
	return err
}

// removeTree also removes the groups that the program has made.
func removeTree(top string) error {
	entries, err := os.ReadDir(top)
	for _, e := range entries {
		if e.IsDir() {
			err = cmp.Or(err, removeTree(filepath.Join(top, e.Name())))
		}
	}
	return cmp.Or(err, unix.Rmdir(top))
}
