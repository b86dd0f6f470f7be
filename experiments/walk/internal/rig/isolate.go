package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
)

// isolatedEnv marks a process that Isolated has started.
const isolatedEnv = "FERMATA_WALK_ISOLATED"

// Isolated returns a command that runs this program again, in new namespaces for processes, mounts and the network. It
// can signal only what it has started, and however it ends, the kernel removes all its processes and mounts.
func Isolated(ctx context.Context) (*exec.Cmd, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	// The shell stays as process 1, and reaps the orphans of killed daemons.
	cmd := exec.CommandContext(ctx, "sh", "-c", `"$0"; exit $?`, self)
	cmd.Env = append(os.Environ(), isolatedEnv+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNET, Unshareflags: syscall.CLONE_NEWNS,
		Pdeathsig: syscall.SIGKILL, Setsid: true,
	}
	return cmd, nil
}

// IsIsolated reports whether Isolated has started this process.
func IsIsolated() bool { return os.Getenv(isolatedEnv) != "" && os.Getppid() == 1 }

// enterScript gives the hub fixed addresses, from which the walk itself calls the nodes.
const enterScript = `mount -t proc proc /proc
ip link add hub up address 02:00:00:00:00:fe type bridge
ip address add 10.99.0.254/24 dev hub
ip link add outside up type bridge`

// enter makes the new namespaces usable.
func enter() error {
	if !IsIsolated() {
		return errors.New("a rig needs namespaces of its own")
	}
	return run(exec.Command("sh", "-ec", enterScript))
}

// run runs a tool, and returns its output as part of an error.
func run(cmd *exec.Cmd) error {
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", cmd, err, out)
	}
	return nil
}
