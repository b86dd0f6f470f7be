package nodeagent

import (
	"cmp"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/capture"
	"fermata/nodeagent/internal/spill"
)

// SpillObstacle returns why the agent cannot move old contents of memory to a disk of the node, or nil. It does not
// look at NoSpill.
func (c Config) SpillObstacle() error {
	_, err := spill.Check(c.spillDir())
	return err
}

func (c Config) spillDir() string { return cmp.Or(c.SpillDir, c.StateDir) }

// newBudget returns the memory for captures, which spills to the node's disk if there is one.
func (a *Agent) newBudget(scratch *capture.Scratch) *capture.Budget {
	budget, dir := capture.NewBudget(a.cfg.CaptureBytes), a.cfg.spillDir()
	if a.cfg.NoSpill {
		return budget
	}
	device, err := spill.Check(dir)
	if err != nil {
		say := a.log.Info // the node may have no disk
		if a.cfg.SpillDir != "" {
			say = a.log.Warn
		}
		say("guests that overwrite more than capture_mib during a checkpoint will wait for the repository; "+
			"set spill_dir to a local disk", "reason", err)
		return budget
	}
	var state unix.Stat_t
	if unix.Stat(a.cfg.StateDir, &state) == nil && state.Dev != device {
		scratch = capture.NewScratch(dir, 0)
	}
	budget.SpillTo(spill.New(spill.Config{
		Dir: dir, Limit: a.cfg.SpillBytes, Room: scratch.Unreserved, Encrypt: a.storage.MayBeEncrypted, Log: a.log,
	}))
	return budget
}
