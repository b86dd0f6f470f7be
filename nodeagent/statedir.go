package nodeagent

import (
	"os"

	"fermata/protocol/fault"
)

// checkStateDir refuses new guests while the state directory is away. Their files would end up below its mount point,
// and make it look as if the other guests had none.
func (a *Agent) checkStateDir() error {
	if _, err := os.Stat(a.host.GuestsDir()); err != nil {
		err = fault.Wrap(fault.Unavailable, err, "the state_dir of node %s", a.cfg.Name)
		return fault.WithHint(err, "mount its file system; if it was removed, restart the agent")
	}
	return nil
}
