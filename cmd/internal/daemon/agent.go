package daemon

import (
	"cmp"
	"errors"
	"path/filepath"
	"runtime"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/config"
	"fermata/cmd/internal/lab"
	"fermata/cmd/internal/monitor"
	"fermata/imageio/repository"
	"fermata/internal/daemonlog"
	"fermata/nodeagent"
	"fermata/nodeagent/admission"
	"fermata/nodeagent/gateway"
	"fermata/nodeagent/tier"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/vmm/qemu"
)

// agentConfig converts the configuration file f to the configuration of the agent.
func agentConfig(f config.Agent, log hclog.Logger) (nodeagent.Config, error) {
	if err := f.Repository.Key.Check(); err != nil {
		return nodeagent.Config{}, err
	}
	cfg := nodeagent.Config{
		Name: f.Name, StateDir: string(f.StateDir), MemoryDir: string(f.MemoryDir),
		GuestMemory: qemu.MemoryKind(f.GuestMemory),
		Repository: repository.Config{
			Dir: string(f.Repository.Dir), Compression: f.Storage.Compression,
			WriteBytesPerSecond: f.Storage.MiBPerS << 20,
			Direct:              f.Storage.Direct == nil || *f.Storage.Direct, Preallocate: f.Storage.Preallocate,
		},
		RepositoryKey: f.Repository.Key.Load, // called later, so that a slow command does not delay guests
		Listen:        f.Listen, Advertise: f.Advertise, FabricListen: f.FabricListen, FabricAdvertise: f.FabricAdvertise,
		Coordinators: f.Coordinators, Plaintext: f.Plaintext,
		MemoryBytes: f.MemoryMiB << 20, AgentBytes: f.AgentMiB << 20, CaptureBytes: f.CaptureMiB << 20,
		QEMU:         string(f.QEMU),
		ConsoleBytes: f.ConsoleMiB << 20, ScratchBytes: f.ScratchMiB << 20, DrainBudget: f.DrainBudget,
		SpillDir: string(f.SpillDir), SpillBytes: f.SpillMiB << 20, NoSpill: f.NoSpill,
		NoPacing: f.NoPacing, NoReferences: f.NoReferences, LazyBytesPerSecond: f.LazyMiBPerS << 20,
		Bridges: f.Bridges, FabricPlaintext: f.FabricPlaintext, KernelNetwork: nodeagent.KernelNetwork(f.KernelNetwork),
		Tier: tier.Settings{Dir: string(f.Tier.Dir), Bytes: f.Tier.SizeMiB << 20, Group: f.Tier.FailureGroup},
		Jobs: admission.Dir(f.JobsDir), JobBridges: f.JobBridges,
		Gateway:  gateway.Site{NATAllow: f.NATAllow, NATForJobs: f.NATForJobs, ForwardAddress: f.ForwardAddress},
		QEMUUser: f.QEMUUser, Cgroup: string(f.Cgroup), Logger: log, Version: app.Version(),
	}
	if f.AllowedPaths != nil { // an empty list allows nothing, and none stands for the default
		cfg.AllowedPaths = make([]string, len(f.AllowedPaths))
		for i, path := range f.AllowedPaths {
			cfg.AllowedPaths[i] = string(path)
		}
	}
	if f.Plaintext {
		return cfg, nil
	}
	id, err := daemonIdentity(identity.RoleAgent, cmp.Or(f.Name, "NAME"), f.Files())
	if err != nil {
		return cfg, err
	}
	cfg.Identity = id
	return cfg, nil
}

// faultProcessors is the number of Go processors (GOMAXPROCS) that remain for page faults of
// guests while all workers store memory. Without them, a guest that writes to a protected page
// would wait up to 10 ms for a worker to be preempted (see uffd.FD.Serve).
const faultProcessors = 2

// newAgentCommand returns the command that runs a node agent in the foreground.
func newAgentCommand(env *app.Env) *cobra.Command {
	var (
		file          string
		log           logFlags
		destroy       bool
		alwaysDestroy bool
	)
	cmd := &cobra.Command{
		Use:   "agent --config FILE",
		Short: "Run the agent of this node",
		Long: `Run the agent of this node in the foreground until it gets SIGINT or SIGTERM.

Guests keep running when the agent ends, and the next agent with the same state
directory takes them over. With --destroy-on-sigint, SIGINT also ends them. If
the agent dies while guests are paused for a checkpoint, its watchdog resumes
them.

The agent starts the node's data plane if none is running. The data plane is a
process that forwards the guests' frames, even while no agent runs. It exits
when the node has neither an agent nor a guest.`,
		Example: `  fermata agent --config /etc/fermata/agent.yaml`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			env.OnInterrupt("the agent ends, and the guests keep running")
			systemd := monitor.NotifySystemd(env.Getenv)
			defer systemd.Close()
			var f config.Agent
			if err := config.Read(file, &f); err != nil {
				return err
			}
			if err := f.Source(file).Refuse(); err != nil {
				return err
			}
			logger, err := log.logger(env, "agent")
			if err != nil {
				return err
			}
			daemonlog.Style{Level: log.level, JSON: log.json}.Apply(logger)
			cfg, err := agentConfig(f, logger)
			if err != nil {
				return err
			}
			if cfg.Gateway, err = lab.GatewaySite(cfg.Gateway); err != nil {
				return err
			}
			if err := env.DropInherited(); err != nil {
				return err
			}
			if destroy {
				cfg.DestroyOn = app.ErrSIGINT
			}
			if alwaysDestroy {
				cfg.DestroyOn = app.ErrInterrupted
			}
			cfg.Repository.Workers = runtime.GOMAXPROCS(0)
			runtime.GOMAXPROCS(cfg.Repository.Workers + faultProcessors)
			if err := armFailpoints(env, string(f.StateDir)); err != nil {
				return err
			}
			m, err := monitor.New(cmd.Context(), monitorConfig(identity.RoleAgent, f.Name, cfg.Identity, f.Metrics, f.Traces, logger))
			if err != nil {
				return fault.Wrap(fault.Invalid, err, "%s", file)
			}
			defer m.Close()
			cfg.Metrics, cfg.Tracer = m.Metrics(), m.Tracer()
			startChecks := agentStartChecks(f, &cfg)
			a, err := nodeagent.New(cfg)
			if err != nil {
				return fault.Wrap(fault.Invalid, err, "%s", file)
			}
			defer warnAtStart(cmd.Context(), logger, startChecks)()
			defer watchIdentity(cmd.Context(), cfg.Identity, logger)()
			ctx := lab.WhileLabLives(cmd.Context(), app.ErrSIGINT)
			return endedAsAsked(ctx, m.Run(ctx, a, systemd))
		},
	}
	cmd.Flags().StringVar(&file, "config", "/etc/fermata/agent.yaml", "config `FILE`")
	cmd.Flags().BoolVar(&destroy, "destroy-on-sigint", false, "SIGINT also ends this node's guests (labs)")
	// A lab of an earlier version starts its agents with this flag, also after an upgrade, and ends
	// them with SIGTERM.
	const earlier = "destroy-on-exit"
	cmd.Flags().BoolVar(&alwaysDestroy, earlier, false, "end this node's guests when the agent gets SIGINT or SIGTERM")
	cmd.Flags().Lookup(earlier).Hidden = true
	log.add(cmd)
	return cmd
}

// armFailpoints arms the failpoints that the environment or a file in dir names.
func armFailpoints(env *app.Env, dir string) error {
	err := errors.Join(failpoint.ArmAll(env.Getenv(failpoint.Env)), failpoint.ArmFile(filepath.Join(dir, failpoint.FileName)))
	return fault.Wrap(fault.Invalid, err, "")
}
