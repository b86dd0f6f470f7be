package rig

import (
	"context"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"

	"fermata/experiments/internal/cephfs"
)

// Host is the head or a node: a daemon with its own network and mounts.
type Host struct {
	Name string
	Ceph *cephfs.Client // nil without Config.Ceph

	rig     *Rig
	address string
	role    Role
	anchor  string       // ID of a process that keeps the namespaces
	down    sync.RWMutex // read-locked by those who keep the daemon from starting
	since   atomic.Int64 // when the daemon was started, in nanoseconds since 1970; 0: it does not run
	crash   atomic.Pointer[error]
	daemon  atomic.Pointer[os.Process] // the latest
	logRead int64                      // bytes of the log that Overflowed has seen
}

const cableScript = `ip link add "$1" up mtu 9050 master hub type veth peer name eth0 mtu 9050 netns "$0"
nsenter -t "$0" -n sh -ec "ip link set lo up; ip address add $2/24 dev eth0; ip link set eth0 up"`

// connect creates the host's namespaces, and its cable to the hub.
func (h *Host) connect() error {
	anchor := exec.Command("sleep", "infinity")
	anchor.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS}
	if err := anchor.Start(); err != nil {
		return err
	}
	h.anchor = strconv.Itoa(anchor.Process.Pid)
	return run(exec.Command("sh", "-ec", cableScript+outsideScript, h.anchor, "to-"+h.Name, h.address))
}

// command returns a command that runs on the host.
func (h *Host) command(ctx context.Context, line ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "nsenter", append([]string{"-t", h.anchor, "-n", "-m", "--"}, line...)...)
}

// Undo ends a fault.
type Undo func() error

// Unplug cuts the host off from the others. It keeps its repository.
func (h *Host) Unplug() (Undo, error) {
	plug := func() error { return run(exec.Command("ip", "link", "set", "to-"+h.Name, "master", "hub")) }
	return plug, run(exec.Command("ip", "link", "set", "to-"+h.Name, "nomaster"))
}
