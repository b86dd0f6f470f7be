package rig

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"fermata/protocol/wait"
)

// Role is a kind of process, by an argument on its command line.
type Role string

// The processes of an installation.
const (
	Coordinator Role = "coordinator"
	Agent       Role = "agent"
	DataPlane   Role = "data-plane"
	Watchdog    Role = "watchdog"
	Filler      Role = "disk-filler"
	Gateway     Role = "gateway"
	Sentry      Role = "sentry"
	QEMU        Role = "-name"
)

// Processes returns the IDs of the host's processes that have one of the roles.
func (h *Host) Processes(roles ...Role) (pids []int) {
	// An error means that a process has ended meanwhile.
	here, _ := os.Readlink("/proc/" + h.anchor + "/ns/mnt")
	all, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range all {
		if mounts, _ := os.Readlink(dir + "/ns/mnt"); mounts != here {
			continue
		}
		line, _ := os.ReadFile(dir + "/cmdline")
		args := strings.Split(string(line), "\x00")
		if slices.ContainsFunc(args, func(arg string) bool { return slices.Contains(roles, Role(arg)) }) {
			pid, _ := strconv.Atoi(filepath.Base(dir))
			pids = append(pids, pid)
		}
	}
	return pids
}

// signal sends a signal to the processes that have one of the roles, and reports whether there were any.
func (h *Host) signal(signal syscall.Signal, roles ...Role) (found bool) {
	for _, pid := range h.Processes(roles...) {
		found = syscall.Kill(pid, signal) == nil || found
	}
	return found
}

// Kill kills the processes that have a role, and reports whether there were any.
func (h *Host) Kill(role Role) bool {
	if role == h.role {
		return h.KillDaemon()
	}
	return h.signal(syscall.SIGKILL, role)
}

// KillDaemon kills the coordinator or the agent, and reports whether it ran.
func (h *Host) KillDaemon() bool {
	h.since.Store(0)
	return h.daemon.Load().Kill() == nil
}

// Freeze makes the daemon hang.
func (h *Host) Freeze() Undo {
	h.signal(syscall.SIGSTOP, h.role)
	return func() error {
		h.signal(syscall.SIGCONT, h.role)
		return nil
	}
}

// PowerOff kills all processes of the host, and keeps its daemon from starting.
func (h *Host) PowerOff(ctx context.Context) (Undo, error) {
	h.down.RLock()
	powerOn := func() error {
		h.down.RUnlock()
		return nil
	}
	return powerOn, wait.Until(ctx, 20*time.Millisecond, func() (bool, error) {
		dying := h.Kill(h.role)
		return !h.signal(syscall.SIGKILL, DataPlane, Watchdog, Filler, Gateway, Sentry, QEMU) && !dying, nil
	})
}

// OpenFiles returns what the daemon has open.
func (h *Host) OpenFiles() (files []string) {
	all, _ := filepath.Glob("/proc/" + strconv.Itoa(h.daemon.Load().Pid) + "/fd/*")
	for _, fd := range all {
		if file, err := os.Readlink(fd); err == nil {
			files = append(files, file)
		}
	}
	return files
}

func (h *Host) cgroup() string {
	if h.rig.cfg.Cgroup == "" {
		return "none"
	}
	return filepath.Join(h.rig.cfg.Cgroup, h.Name)
}

// Cgroups returns the control groups that the host has made for guests.
func (h *Host) Cgroups() (groups []string) {
	files, _ := filepath.Glob(h.cgroup() + "/*/cgroup.procs") // the pattern is valid
	for _, file := range files {
		groups = append(groups, filepath.Base(filepath.Dir(file)))
	}
	return groups
}
