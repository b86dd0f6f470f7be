package cgroup

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// The systemd units of a node. "systemctl kill" signals every process in the control group of a unit,
// so the processes that outlive the agent belong to a unit of their own.
const (
	agentUnit  = "fermata-agent.service"
	guestsUnit = "fermata-guests.service"
)

// Own returns this process's group in the hierarchy of version 2.
func Own() (Group, error) {
	groups, err := Of(os.Getpid())
	for _, g := range groups {
		if g.Unified {
			return g, nil
		}
	}
	return Group{}, cmp.Or(err, errors.New("no cgroup2 file system is mounted"))
}

// Delegated reports whether a service manager has handed the group in dir over to its service. systemd
// marks such groups with an extended attribute (systemd.exec(5), and cg_set_xattr in its source).
func Delegated(dir string) bool {
	for _, name := range []string{"trusted.delegate", "user.delegate"} {
		value := make([]byte, 8)
		if n, err := unix.Getxattr(dir, name, value); err == nil && string(value[:n]) == "1" {
			return true
		}
	}
	return false
}

// GuestsUnit returns the directory of fermata-guests.service, if g is the group of the agent's unit and
// the guests' unit runs beside it.
func (g Group) GuestsUnit() (dir string, ok bool) {
	dir = filepath.Join(filepath.Dir(g.Dir), guestsUnit)
	return dir, filepath.Base(g.Dir) == agentUnit && Delegated(dir)
}

// LeaveAgentUnit moves this process from the agent's unit to the guests' unit. It does nothing on a
// machine without these units.
func LeaveAgentUnit() error {
	own, err := Own()
	unit, ok := own.GuestsUnit()
	if err != nil || !ok {
		return nil
	}
	dir := filepath.Join(unit, "helpers")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte("0"), 0) // 0 is the writer; cgroups(7)
}
