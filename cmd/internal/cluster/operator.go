// Package cluster holds the commands for clusters and checkpoints. They ask the
// coordinator to do the work.
package cluster

import (
	"github.com/spf13/cobra"

	"fermata/cmd/internal/verb"
)

// operator calls the coordinator for the commands of this package.
type operator struct{ *verb.Operator }

// Commands returns the commands of this package. It adds checkpoints to the subcommands of
// "fermata checkpoints".
func Commands(o *verb.Operator, checkpoints ...*cobra.Command) []*cobra.Command {
	op := &operator{o}
	return []*cobra.Command{
		newUpCommand(op),
		newDownCommand(op),
		newRebootCommand(op),
		newClusterCommand(op),
		newAdoptCommand(op),
		newReleaseCommand(op),
		newCheckpointCommand(op),
		newCheckpointsCommand(op, checkpoints),
		newRestartCommand(op),
		newRollbackCommand(op),
		newBranchCommand(op),
		newInjectCommand(op),
		newTraceCommand(op),
		newSSHCommand(op),
		newExecCommand(op),
		newCopyCommand(op),
		newForwardCommand(op),
		newEventsCommand(op),
		newOperationsCommand(op),
		newUICommand(op),
		newApartCommand(),
		newKeeperCommand(op),
	}
}
