package cluster

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/proto"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/cmd/internal/view"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func newClusterPolicyCommand(o *operator) *cobra.Command {
	return verb.Group("policy", "Show or change automatic checkpoints and recovery",
		newPolicyShowCommand(o),
		newPolicySetCommand(o),
	)
}

func newPolicyShowCommand(o *operator) *cobra.Command {
	return o.Reads(&cobra.Command{
		Use:   "show CLUSTER",
		Short: "Show the automatic checkpoints and the recovery of a cluster",
		Long: `Show when the coordinator takes automatic checkpoints of a cluster, which
checkpoints it keeps, and what it does when guests fail. If the latest automatic
checkpoint failed or was missed, the command shows the reason.`,
		Example:           "  fermata cluster policy show demo",
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			return o.Call(c.Context(), "show policy of cluster "+args[0], func(conn *remote.Conn) error {
				cluster, err := conn.GetCluster(c.Context(), &api.GetClusterRequest{Name: args[0]})
				if err != nil {
					return err
				}
				return o.Print(view.OfPolicy(cluster))
			})
		},
	})
}

// policyFlags are the flags of "policy set".
type policyFlags struct {
	schedule api.CheckpointSchedule
	keep     api.Retention
	recovery api.RecoveryPolicy
}

func (p *policyFlags) add(c *cobra.Command) {
	flags := c.Flags()
	flags.StringVar(&p.schedule.Every, "every", "", "`interval`, auto or never")
	flags.StringVar(&p.schedule.Transient, "transient", "", "`interval` for the tiers, auto or never")
	flags.StringVar(&p.schedule.Trickle, "trickle", "", "`interval` for storing ahead, auto or never")
	flags.StringVar(&p.schedule.Mtbf, "mtbf", "", "mean `time` between failures, or learn")
	flags.Uint32Var(&p.keep.Last, "keep-last", 0, "keep the newest `N` checkpoints")
	flags.Uint32Var(&p.keep.Hourly, "keep-hourly", 0, "keep the newest of each of the last `N` hours")
	flags.Uint32Var(&p.keep.Daily, "keep-daily", 0, "keep the newest of each of the last `N` days")
	flags.Uint32Var(&p.keep.Weekly, "keep-weekly", 0, "keep the newest of each of the last `N` weeks")
	flags.BoolVar(&p.keep.Labelled, "keep-labelled", false, "keep all checkpoints that have a label")
	flags.StringVar(&p.recovery.Mode, "recovery", "", "`mode`: auto, ask or never")
	flags.StringSliceVar(&p.recovery.On, "recover-on", nil, "`kinds` of failures to recover from")
	flags.Uint32Var(&p.recovery.Attempts, "attempts", 0, "give up after `N` recoveries in a row")
	flags.StringVar(&p.recovery.BackOff, "back-off", "", "`time` before the second recovery in a row")
	flags.StringVar(&p.recovery.ResetAfter, "reset-after", "", "`time` after which recoveries are counted anew")
	flags.StringVar(&p.recovery.Fence, "fence", "", "`policy`: isolate, end, off or auto")
	var names []string
	flags.VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
	c.MarkFlagsOneRequired(names...)
}

// apply returns the policies of a cluster with the changes that flags ask for. A policy without changes is nil.
func (p *policyFlags) apply(flags *pflag.FlagSet, cluster *api.Cluster) (schedule *api.CheckpointSchedule, recovery *api.RecoveryPolicy) {
	s, r := &api.CheckpointSchedule{Keep: &api.Retention{}}, &api.RecoveryPolicy{}
	proto.Merge(s, cluster.GetSchedule().GetSchedule())
	proto.Merge(r, cluster.GetRecovery().GetPolicy())
	for flag, change := range map[string]func(){
		"every":         func() { s.Every = p.schedule.Every },
		"transient":     func() { s.Transient = p.schedule.Transient },
		"trickle":       func() { s.Trickle = p.schedule.Trickle },
		"mtbf":          func() { s.Mtbf = p.schedule.Mtbf },
		"keep-last":     func() { s.Keep.Last = p.keep.Last },
		"keep-hourly":   func() { s.Keep.Hourly = p.keep.Hourly },
		"keep-daily":    func() { s.Keep.Daily = p.keep.Daily },
		"keep-weekly":   func() { s.Keep.Weekly = p.keep.Weekly },
		"keep-labelled": func() { s.Keep.Labelled = p.keep.Labelled },
	} {
		if flags.Changed(flag) {
			change()
			schedule = s
		}
	}
	for flag, change := range map[string]func(){
		"recovery":    func() { r.Mode = p.recovery.Mode },
		"recover-on":  func() { r.On = p.recovery.On },
		"attempts":    func() { r.Attempts = p.recovery.Attempts },
		"back-off":    func() { r.BackOff = p.recovery.BackOff },
		"reset-after": func() { r.ResetAfter = p.recovery.ResetAfter },
		"fence":       func() { r.Fence = p.recovery.Fence },
	} {
		if flags.Changed(flag) {
			change()
			recovery = r
		}
	}
	return schedule, recovery
}

func newPolicySetCommand(o *operator) *cobra.Command {
	var given policyFlags
	var confirm func(ctx context.Context, what string) error
	c := &cobra.Command{
		Use:   "set CLUSTER",
		Short: "Change the automatic checkpoints or the recovery of a cluster",
		Long: fmt.Sprintf(`Change when the coordinator takes automatic checkpoints of a cluster, which
checkpoints it keeps, and what it does when guests fail. The cluster may be
running. Settings that you leave out do not change.

--every is the interval between two checkpoints:
  5m     five minutes, or any other duration
  auto   an interval computed from how long this cluster's checkpoints take and
         from --mtbf, the mean time between failures (default %.0fh); with
         --mtbf learn, the coordinator counts the cluster's failures
  never  take no automatic checkpoints

--transient is the interval between checkpoints in the tiers of the nodes, from
50ms on. --every then says how often the newest is drained to the repository.

--trickle is how often nodes look for memory that has stopped changing. They
store it while the repository is idle, so the next checkpoint is durable sooner.
auto looks 20 times between two checkpoints, or each minute with --every never.

After each checkpoint, even with --every never, the coordinator deletes those
that no --keep rule keeps, including manual ones. Without any rule, it deletes
none. The newest intact checkpoint is always kept. The rules are those of
"fermata repo prune". Rules that an earlier release may have stored apply only
after automatic checkpoints, until you change them or turn on --transient.
"policy show" says so.

--recovery says what the coordinator does after a failure:
  auto   restart the whole cluster from its newest intact checkpoint
  ask    record the event recovery-needed, and wait for "fermata rollback"
  never  nothing

--recover-on lists the failures that count; by default, all do: node-lost,
guest-exited, guest-panicked and guest-hung.

--fence says what a node does when it has lost the coordinator. It applies from
the next start or restart on.
  isolate  cut the guests off from everything outside their cluster
  end      isolate them, and end them after three times the node's lease
  off      nothing
  auto     isolate with --recovery auto, otherwise off`, spec.DefaultMTBF.Hours()),
		Example: `  fermata cluster policy set demo --every 5m --keep-last 12 --keep-daily 7
  fermata cluster policy set demo --recovery auto --attempts 5
  fermata cluster policy set demo --every never`,
		Args:              verb.Names("CLUSTER"),
		ValidArgsFunction: o.completeClusters,
		RunE: func(c *cobra.Command, args []string) error {
			return o.Call(c.Context(), "set policy of cluster "+args[0], func(conn *remote.Conn) error {
				cluster, err := conn.GetCluster(c.Context(), &api.GetClusterRequest{Name: args[0]})
				if err != nil {
					return err
				}
				schedule, recovery := given.apply(c.Flags(), cluster)
				if _, err := spec.RecoveryOf(recovery); err != nil { // before the schedule is changed
					return err
				}
				keep, was := schedule.GetKeep(), cluster.GetSchedule()
				// Without any rule, nothing is deleted. Rules that have been dormant wake up with a schedule.
				wakes := was.GetKeepAfterAutomaticOnly() && (c.Flags().Changed("transient") || c.Flags().Changed("every"))
				asked, _ := spec.ScheduleOf(schedule) // the coordinator explains an error
				wakes = wakes && (asked.Every != spec.Never || asked.Transient != spec.Never)
				if !asked.Keep.IsZero() && (wakes || !proto.Equal(keep, was.GetSchedule().GetKeep())) {
					err := confirm(c.Context(), "after each checkpoint, the coordinator will permanently delete the checkpoints of cluster "+
						args[0]+" that no --keep rule covers")
					if err != nil {
						return err
					}
				}
				if schedule != nil {
					cluster, err = conn.SetSchedule(c.Context(), &api.SetScheduleRequest{Cluster: args[0], Schedule: schedule})
				}
				got, _ := spec.ScheduleOf(cluster.GetSchedule().GetSchedule())
				if err == nil && schedule != nil && (asked.Transient != got.Transient || asked.Trickle != got.Trickle) {
					err = fault.New(fault.Mismatch, "the coordinator is too old for --transient and --trickle, and has ignored them")
				}
				if err == nil && recovery != nil {
					cluster, err = conn.SetRecovery(c.Context(), &api.SetRecoveryRequest{Cluster: args[0], Policy: recovery})
				}
				if err != nil {
					return err
				}
				return o.Print(view.OfPolicy(cluster))
			})
		},
	}
	given.add(c)
	confirm = o.Asks(c)
	return o.Reads(c)
}
