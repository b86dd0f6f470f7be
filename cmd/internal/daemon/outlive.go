package daemon

import (
	"fmt"

	"github.com/spf13/cobra"

	"fermata/nodeagent/cgroup"
)

// outlivesAgent prepares the command of a process that guests need after their agent has been killed.
func outlivesAgent(helper *cobra.Command) *cobra.Command {
	helper.PreRun = func(cmd *cobra.Command, _ []string) {
		if err := cgroup.LeaveAgentUnit(); err != nil {
			fmt.Fprintf(cmd.ErrOrStderr(), "fermata %s: \"systemctl kill fermata-agent\" would end this process: %v\n",
				cmd.Name(), err)
		}
	}
	return helper
}
