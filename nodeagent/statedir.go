package nodeagent

import (
	"errors"
	"net"
	"os"
	"syscall"

	"fermata/protocol/fault"
)

// checkStateDir refuses new guests while the state directory is away. Their files would end up below its mount point,
// and make it look as if the other guests had none. It also renews a memory_dir that a logout has removed.
func (a *Agent) checkStateDir() error {
	if _, err := os.Stat(a.host.GuestsDir()); err != nil {
		err = fault.Wrap(fault.Unavailable, err, "the state_dir of node %s", a.cfg.Name)
		return fault.WithHint(err, "mount its file system; if it was removed, restart the agent")
	}
	return fault.Wrap(fault.Unavailable, a.memoryDirs.Renew(), "the memory_dir of node %s", a.cfg.Name)
}

// checkFirstStart keeps the agent from beginning a new journal below an empty mount point, which would call all guests
// of the node gone. Their data plane outlives agents, so it still has the fabric's port then.
func (a *Agent) checkFirstStart() error {
	if files, _ := os.ReadDir(a.cfg.StateDir); len(files) > 0 { // the journal reports errors
		return nil
	}
	l, err := net.Listen("tcp", a.cfg.FabricListen)
	if err == nil {
		return l.Close()
	}
	if !errors.Is(err, syscall.EADDRINUSE) {
		return nil // the data plane reports it
	}
	return fault.WithHint(fault.Wrap(fault.Unavailable, err, "state_dir %s is empty, but fabric_listen is in use",
		a.cfg.StateDir), "if this node has run guests, mount the file system of state_dir; otherwise choose another port")
}
