package control

import (
	"context"
	"errors"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/lab"
	"fermata/cmd/internal/lab/ownlab"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/render"
	"fermata/cmd/internal/verb"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/vmm/qemu"
)

// WarnOfEmulation tells a user whose lab will have no KVM.
func WarnOfEmulation(env *app.Env) {
	if accel, why := qemu.ProbeAccel(); accel != qemu.KVM {
		env.Notice(`warning: its guests are emulated, and many times slower (%s); see "fermata doctor"`, why)
	}
}

func newStatusCommand(op *verb.Operator) *cobra.Command {
	return op.Reads(&cobra.Command{
		Use:   "status",
		Short: "Show whether your lab is running, and where it is",
		Long: `Show whether your lab is running, where its files are, and which clusters have
guests. The state is absent if the lab has never been started, and changing
while it starts or stops. Otherwise it is running or stopped. The exit status is
0 in all these states.`,
		Example: "  fermata lab status -o json",
		Args:    cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			return withOwn(c.Context(), op, "show your lab", func(o own) error { return o.printStatus(c.Context()) })
		},
	})
}

// status is the output of all subcommands.
type status struct {
	State    ownlab.State `json:"state"`
	Dir      string       `json:"dir"`
	LocalDir string       `json:"local_dir"` // has etcd, sockets and the guests' disks; mostly Dir

	// The rest is zero unless the lab runs.
	PID             int      `json:"pid"`
	Nodes           int      `json:"nodes"` // that are alive
	NodeMemoryBytes uint64   `json:"node_memory_bytes"`
	KVM             bool     `json:"kvm"`
	ActiveClusters  []string `json:"active_clusters"` // whose guests may be alive
}

// WriteTable implements render.Document.
func (s status) WriteTable(w io.Writer) error {
	var f render.Fields
	f.Add("state", s.State)
	f.Add("directory", s.Dir)
	if s.LocalDir != s.Dir {
		f.Add("local directory", s.LocalDir)
	}
	if s.State == ownlab.Running {
		f.Add("process", s.PID)
		f.Add("nodes", s.Nodes)
		f.Add("memory of each", render.Bytes(s.NodeMemoryBytes))
		f.Add("guests run", map[bool]string{true: "under KVM", false: "in an emulator"}[s.KVM])
		f.Add("active clusters", strings.Join(s.ActiveClusters, ","))
	}
	return f.Write(w)
}

func (o own) printStatus(ctx context.Context) (err error) {
	s := status{Dir: o.Dir, LocalDir: lab.LocalDir(o.Dir), ActiveClusters: []string{}}
	if s.State, s.PID, err = o.Look(); err != nil {
		return err
	}
	if s.State != ownlab.Running {
		return o.Print(s)
	}
	if err := o.call(ctx, func(conn *remote.Conn) error {
		reply, err := conn.ListNodes(ctx, &api.ListNodesRequest{})
		if err != nil {
			return err
		}
		for _, n := range reply.GetNodes() {
			if n.GetAlive() {
				s.Nodes, s.NodeMemoryBytes, s.KVM = s.Nodes+1, n.GetMemoryBytes(), n.GetKvm()
			}
		}
		s.ActiveClusters, err = activeClusters(ctx, conn)
		return err
	}); err != nil {
		return fault.WithHint(err, "the lab is running, and has its logs in "+text.Shown(o.Dir))
	}
	return o.Print(s)
}

// call connects to the lab, whatever else is configured.
func (o own) call(ctx context.Context, calls func(*remote.Conn) error) error {
	conn, err := remote.Dial(ctx, remote.TargetOf(o.Dir))
	if err != nil {
		return err
	}
	return errors.Join(calls(conn), conn.Close())
}

// activeClusters returns all but those that certainly have no guest.
func activeClusters(ctx context.Context, conn *remote.Conn) ([]string, error) {
	reply, err := conn.ListClusters(ctx, &api.ListClustersRequest{})
	names := []string{}
	for _, c := range reply.GetClusters() {
		switch c.GetState() {
		case api.ClusterState_CLUSTER_STATE_STOPPED, api.ClusterState_CLUSTER_STATE_ENDED,
			api.ClusterState_CLUSTER_STATE_WAITING:
		default:
			names = append(names, c.GetName())
		}
	}
	return names, err
}
