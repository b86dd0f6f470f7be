package batch

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"fermata/protocol/fault"
)

// detect fills in what the flags leave open, from the variables of PBS or LSF, as the samples in configs do. Neither
// lets a user requeue a job, so that is left to --requeue, or to the status 75.
func (o *otherSystem) detect(c *cobra.Command, getenv func(string) string) error {
	var found otherSystem
	var hosts []string
	switch {
	case getenv("PBS_JOBID") != "":
		found.job, found.launcher = getenv("PBS_JOBID"), "pbsdsh --"
		list, err := os.ReadFile(getenv("PBS_NODEFILE"))
		if err != nil && !c.Flags().Changed("nodes") {
			return fault.Wrap(fault.Invalid, err, "read $PBS_NODEFILE")
		}
		hosts = strings.Fields(string(list))
		seconds, _ := strconv.Atoi(getenv("PBS_WALLTIME")) // only Torque has it
		found.limit = time.Duration(seconds) * time.Second
	case getenv("LSB_JOBID") != "":
		index := "-" + cmp.Or(getenv("LSB_JOBINDEX"), "0")
		found.job = getenv("LSB_JOBID") + index
		// LSF uses IDs again. The name of the job's file also has the time of its submission.
		found.key = filepath.Base(cmp.Or(getenv("LSB_JOBFILENAME"), getenv("LSB_JOBID"))) + index
		for pair := range slices.Chunk(strings.Fields(getenv("LSB_MCPU_HOSTS")), 2) { // such as "a 4 b 2"
			hosts = append(hosts, pair[0])
		}
	}
	slices.Sort(hosts)
	hosts = slices.Compact(hosts)
	if !c.Flags().Changed("job") {
		o.job, o.key = found.job, cmp.Or(o.key, found.key)
	}
	if !c.Flags().Changed("nodes") {
		o.nodes = uint32(max(len(hosts), 1))
	}
	switch o.limit = cmp.Or(o.limit, found.limit); {
	case o.launcher != "" || o.nodes == 1:
	case found.launcher != "":
		o.launcher = found.launcher
	case len(hosts) > 0:
		o.launcherWords = []string{"blaunch", "-z", strings.Join(hosts, " ")}
	}
	return nil
}
