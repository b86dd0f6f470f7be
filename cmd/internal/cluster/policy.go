package cluster

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/proto"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
)

func newClusterPolicyCommand(o *operator) *cobra.Command {
	return verb.Group("policy", "Show or change the automatic checkpoints of a cluster",
		newPolicyShowCommand(o),
		newPolicySetCommand(o),
	)
}

func newPolicyShowCommand(o *operator) *cobra.Command {
	return o.Reads(&cobra.Command{
		Use:   "show CLUSTER",
		Short: "Show when checkpoints are taken and which are kept",
		Long: `Show when the coordinator takes automatic checkpoints of a cluster,
and which checkpoints it keeps. If the latest automatic checkpoint failed or was
missed, the command shows the reason.`,
		Example:           "  fermata cluster policy show demo",
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			return o.call(c.Context(), "show policy of cluster "+args[0], func(conn *remote.Conn) error {
				cluster, err := conn.GetCluster(c.Context(), &api.GetClusterRequest{Name: args[0]})
				if err != nil {
					return err
				}
				return o.Print(view.OfPolicy(cluster))
			})
		},
	})
}

func newPolicySetCommand(o *operator) *cobra.Command {
	var given api.CheckpointSchedule
	var keep api.Retention
	var confirm func(ctx context.Context, what string) error
	changes := map[string]func(*api.CheckpointSchedule){ // by flag
		"every":         func(s *api.CheckpointSchedule) { s.Every = given.Every },
		"mtbf":          func(s *api.CheckpointSchedule) { s.Mtbf = given.Mtbf },
		"keep-last":     func(s *api.CheckpointSchedule) { s.Keep.Last = keep.Last },
		"keep-hourly":   func(s *api.CheckpointSchedule) { s.Keep.Hourly = keep.Hourly },
		"keep-daily":    func(s *api.CheckpointSchedule) { s.Keep.Daily = keep.Daily },
		"keep-weekly":   func(s *api.CheckpointSchedule) { s.Keep.Weekly = keep.Weekly },
		"keep-labelled": func(s *api.CheckpointSchedule) { s.Keep.Labelled = keep.Labelled },
	}
	c := &cobra.Command{
		Use:   "set CLUSTER",
		Short: "Change when checkpoints are taken and which are kept",
		Long: fmt.Sprintf(`Change when the coordinator takes automatic checkpoints of a cluster,
and which checkpoints it keeps. The cluster may be running. Settings that you
leave out do not change.

--every is the interval between two checkpoints:
  5m     five minutes, or any other duration
  auto   an interval computed from how long this cluster's checkpoints take and
         from --mtbf, the mean time between failures (default %.0fh)
  never  take no automatic checkpoints

After each automatic checkpoint, the coordinator deletes the checkpoints that no
--keep rule keeps, also those that you have taken yourself. Without any rule, it
deletes none. The newest intact checkpoint is always kept. The rules are those
of "fermata repo prune".`, spec.DefaultMTBF.Hours()),
		Example: `  fermata cluster policy set demo --every 5m --keep-last 12 --keep-daily 7
  fermata cluster policy set demo --every never`,
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			return o.call(c.Context(), "set policy of cluster "+args[0], func(conn *remote.Conn) error {
				cluster, err := conn.GetCluster(c.Context(), &api.GetClusterRequest{Name: args[0]})
				if err != nil {
					return err
				}
				wanted := &api.CheckpointSchedule{Keep: &api.Retention{}}
				proto.Merge(wanted, cluster.GetSchedule().GetSchedule())
				deletes := false
				c.Flags().Visit(func(f *pflag.Flag) {
					if change, known := changes[f.Name]; known {
						change(wanted)
						deletes = deletes || strings.HasPrefix(f.Name, "keep-")
					}
				})
				if deletes && !proto.Equal(wanted.GetKeep(), &api.Retention{}) { // without any rule, nothing is deleted
					err := confirm(c.Context(), "after each automatic checkpoint, the coordinator will permanently delete the checkpoints of cluster "+
						args[0]+" that no --keep rule covers")
					if err != nil {
						return err
					}
				}
				cluster, err = conn.SetSchedule(c.Context(), &api.SetScheduleRequest{Cluster: args[0], Schedule: wanted})
				if err != nil {
					return err
				}
				return o.Print(view.OfPolicy(cluster))
			})
		},
	}
	flags := c.Flags()
	flags.StringVar(&given.Every, "every", "", "`interval`, auto or never")
	flags.StringVar(&given.Mtbf, "mtbf", "", "mean `time` between failures, for --every auto")
	flags.Uint32Var(&keep.Last, "keep-last", 0, "keep the newest `N` checkpoints")
	flags.Uint32Var(&keep.Hourly, "keep-hourly", 0, "keep the newest of each of the last `N` hours")
	flags.Uint32Var(&keep.Daily, "keep-daily", 0, "keep the newest of each of the last `N` days")
	flags.Uint32Var(&keep.Weekly, "keep-weekly", 0, "keep the newest of each of the last `N` weeks")
	flags.BoolVar(&keep.Labelled, "keep-labelled", false, "keep all checkpoints that have a label")
	c.MarkFlagsOneRequired(slices.Sorted(maps.Keys(changes))...)
	confirm = o.Asks(c)
	return o.Reads(c)
}
