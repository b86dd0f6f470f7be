package daemon

import (
	"errors"
	"fmt"
	"os"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/lab"
	"fermata/cmd/internal/lab/control"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
)

// newLabCommand returns the command that runs a lab in the foreground.
func newLabCommand(op *verb.Operator, subcommands []*cobra.Command) *cobra.Command {
	var (
		env = op.Env
		cfg lab.Config
		log logFlags

		webPort uint16
	)
	cmd := &cobra.Command{
		Use:   "lab --dir DIR",
		Short: "Run etcd, a coordinator and several nodes on this machine",
		Long: `Run a complete Fermata installation on this machine, in the foreground: an
embedded etcd, a coordinator, and several nodes. Ctrl-C ends everything, guests
included. Only DIR remains, and the next lab in DIR can restart clusters from
the checkpoints there. For a lab in the background, see "fermata lab start".

As root, each node has its own network namespace. For any other user, the
daemons have free ports on loopback, memory has the defaults of "lab start", and
--bridge, --fabric-plaintext and --coordinators without --etcd are refused.

To use the lab from another terminal, add --lab DIR to each command, or set
FERMATA_LAB=DIR.

--bridge creates a bridge with the given name on every node and connects these
bridges to one network. A specification can use it as an uplink or a bridge.
--encrypt creates DIR/repository.key if it does not exist.

With --nat, networks may have NAT, as with "fermata up --nat", also in batch
jobs. Their guests reach all machines that this command can reach, and get its
DNS answers. This machine gets no new device, route or firewall rule.

--nat-allow lists the only IPv4 addresses and subnets that guests reach, each
with an optional :PORT. This machine's own addresses and link-local ones need an
entry for that single address. Guests never reach its loopback or the lab's
daemons.

To try a batch job on n1 of root's lab, do what a batch system would. The user
must be able to run fermata, and to read the files that the specification names:
  N=DIR/nodes/n1; chmod o+x DIR DIR/nodes $N
  fermata job begin --job 1 --user alice --config $N/agent.yaml
  nsenter -n -t $(cat $N/agent.pid) runuser -u alice -- \
    env FERMATA_JOBS_DIR=$N/jobs fermata job run cluster.yaml --job 1
  fermata job end --job 1 --config $N/agent.yaml
For several nodes, repeat chmod, "job begin" and "job end" for each, and give
"job run" their number as --nodes, and --launcher DIR/launcher.
A job with a container also needs FERMATA_CONTAINER_CACHE=DIR/containers. That
is also where nodes find the files of "checkpoints import --bases".

With several coordinators, the lab runs three etcd members, for which it needs
the program etcd. A silent leader is then replaced after half of --lease.`,
		Example: `  fermata lab --dir /tmp/lab --nodes 3
  FERMATA_LAB=/tmp/lab fermata node list
  fermata lab --dir /tmp/lab --nat --nat-allow 0.0.0.0/0:443,192.0.2.1:3128`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cfg.Rootless = !lab.Privileged(); cfg.Rootless && !cmd.Flags().Changed("node-memory") {
				cfg.NodeMemoryMiB = 0
			}
			if cfg.Rootless && !cmd.Flags().Changed("node-capture") {
				cfg.NodeCaptureMiB = 0
			}
			if err := errors.Join(control.RefuseZero(cmd), app.Usage(lab.Check(cfg))); err != nil {
				return err
			}
			var err error
			if cfg.Page, err = lab.ListenOutside(webPort, cfg.Rootless); err != nil && webPort != 0 {
				return fmt.Errorf("--web-port: %w", err)
			} else if err != nil {
				env.Notice("warning: the lab has no web page: %v", err)
			}
			if cfg.NAT && !cfg.Rootless {
				if cfg.Outside, err = lab.OpenOutside(); err != nil {
					return fault.Wrap(fault.Denied, err, "--nat")
				}
			}
			if !cfg.Rootless {
				// This replaces the process. The code below runs only in the new one.
				if err := lab.EnterNamespace(); err != nil {
					return fault.Wrap(fault.Denied, err, "lab")
				}
			}
			if err := env.DropInherited(); err != nil {
				return err
			}
			env.OnInterrupt("the lab ends, and so do its guests")
			logger, err := log.logger(env, "lab")
			if err != nil {
				return err
			}
			cfg.Logger, cfg.LogLevel, cfg.LogJSON = logger, log.level, log.json
			cfg.Ready = func(socket, link string) {
				out := env.Stderr
				if log.json { // at every level, because the user needs these lines
					always := hclog.New(&hclog.LoggerOptions{Name: "lab", JSONFormat: true, Output: out})
					out = always.StandardWriter(&hclog.StandardLoggerOptions{})
				}
				fmt.Fprintf(out, "the lab is running, with its coordinator at unix:%s; to use it from another terminal, add --lab %s\n", socket, cfg.Dir)
				if link != "" {
					fmt.Fprintf(out, "its web page is at %s (for one login; \"fermata ui\" gives more)\n", link)
				}
				enter := fmt.Sprintf("nsenter -n -t %d ", os.Getpid())
				if cfg.Rootless {
					enter = ""
					control.WarnOfEmulation(env)
				}
				if cfg.Metrics {
					fmt.Fprintf(out, "to scrape it, run: %sprometheus --config.file %s\n", enter, lab.PrometheusConfig(cfg.Dir))
				}
			}
			return endedAsAsked(cmd.Context(), lab.Run(cmd.Context(), cfg))
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Dir, "dir", "", "`directory` of the lab (required)")
	f.IntVar(&cfg.Nodes, "nodes", 2, "number of nodes")
	f.IntVar(&cfg.Coordinators, "coordinators", 1, "number of coordinators")
	f.StringVar(&cfg.Repository, "repository", "", "`path` of the repository (default DIR/repository)")
	f.StringSliceVar(&cfg.Etcd, "etcd", nil, "use an external etcd at these `endpoints`")
	f.StringSliceVar(&cfg.Bridges, "bridge", nil, "`names` of bridges to create on every node")
	f.BoolVar(&cfg.KernelNetwork, "kernel-network", false, "offer the transport kernel on every node")
	f.BoolVar(&cfg.NAT, "nat", false, "allow NAT to other machines")
	f.StringSliceVar(&cfg.NATAllow, "nat-allow", nil, "`subnets` that NAT leads to (default 0.0.0.0/0)")
	f.DurationVar(&cfg.Lease, "lease", 0, "`time` until a silent node is lost (default 10s)")
	f.BoolVar(&cfg.FabricPlaintext, "fabric-plaintext", false, "connect the nodes without TLS")
	f.BoolVar(&cfg.NoPacing, "no-pacing", false, "store checkpoints without yielding to guests")
	f.BoolVar(&cfg.NoReferences, "no-references", false, "store pages that files of base images contain")
	f.Int64Var(&cfg.LazyMiBPerS, "lazy-rate", 0, "limit for copying lazy disks, in `MiB` per second")
	f.BoolVar(&cfg.Encrypt, "encrypt", false, "encrypt checkpoints with DIR/repository.key")
	f.Int64Var(&cfg.NodeMemoryMiB, "node-memory", 4096, "each node's memory for guests, in `MiB`")
	f.Int64Var(&cfg.NodeCaptureMiB, "node-capture", 1024, "each node's memory for copies, in `MiB`")
	f.StringVar(&cfg.GuestMemory, "guest-memory", "", "`kind` of memory: auto, huge, shared or anonymous")
	f.Int64Var(&cfg.NodeScratchMiB, "node-scratch", 0, "limit of each node's scratch files, in `MiB`")
	f.Int64Var(&cfg.NodeTierMiB, "tier", 0, "give each node a tier of this size, in `MiB`")
	f.Int64Var(&cfg.StorageMiBPerS, "storage-rate", 0, "limit for each node's writes, in `MiB` per second")
	f.BoolVar(&cfg.Metrics, "metrics", false, "serve metrics, and write DIR/prometheus.yml")
	f.StringVar(&cfg.Traces, "traces", "", "send traces to the collector at `unix:PATH`")
	f.Uint16Var(&webPort, "web-port", 0, "`port` of the web page (default: a free one)")
	log.add(cmd)
	verb.Require(cmd, "dir")
	cmd.AddCommand(subcommands...)
	return cmd
}
