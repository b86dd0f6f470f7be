// Package lab runs a complete Fermata installation on one machine: an etcd,
// coordinators and several nodes. It writes the configuration files that an operator
// would write, and runs the usual daemons with them. With privileges, each node has its
// own network namespace. Without them, all daemons have free ports on loopback.
//
// A lab that ends leaves no process, namespace or memory file behind. Only its
// directory stays, so that the next lab there can restart clusters from the
// checkpoints.
package lab

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.yaml.in/yaml/v3"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/lab/labnet"
	"fermata/imageio/repository"
	"fermata/imageio/seal"
	"fermata/internal/softlimit"
	"fermata/nodeagent"
	"fermata/nodeagent/lifecycle"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/typed"
	"fermata/vmm/qemu"
)

// These limits come from the addresses of the underlay.
const (
	maxNodes        = 100
	maxCoordinators = 9
)

// Config says what the lab runs. The zero value of an optional field selects the default in
// its comment.
type Config struct {
	Dir        string   // required
	Nodes      int      // default 2
	Repository string   // default: below Dir
	Etcd       []string // endpoints of an external etcd; default: an embedded etcd

	// Rootless selects the lab of an ordinary user, which needs no namespace. It trusts no file that another user
	// could have made, and its daemons and guests end with it, even if it is killed.
	Rootless bool
	Cache    string // a further directory in which nodes look for images that have moved

	// Coordinators is 1 by default. Several cannot share an embedded etcd, so the lab then runs three
	// members with the program etcd, unless Etcd is given.
	Coordinators int

	// Bridges names the bridges to create on every node. Bridges of the same name are
	// connected to one network. Specifications can use them as uplinks and bridges.
	Bridges []string

	// KernelNetwork lets every node offer the transport kernel, and gives the wire between them jumbo frames.
	KernelNetwork bool

	// NAT lets guests reach the network namespace Outside, from OpenOutside, which Run then requires unless Rootless.
	NAT      bool
	NATAllow []string // where to, as in nat_allow; default: all other machines
	Outside  *os.File

	Lease time.Duration // of each node, and twice that of the leader; default: those of the coordinator

	FabricPlaintext bool // connect the nodes without TLS
	NoPacing        bool // store checkpoints without yielding to guests
	NoReferences    bool // store pages that base images outside the repository contain

	// Encrypt encrypts a new repository with the key in Dir, and creates the key if necessary.
	Encrypt bool

	GuestMemory string // guest_memory of each agent

	NodeMemoryMiB  int64 // each node's memory for guests; default 4096, or see fitMemory
	NodeCaptureMiB int64 // each node's memory for copies of guest memory; default 1024, likewise
	LazyMiBPerS    int64 // lazy_mib_per_s of each agent
	NodeScratchMiB int64 // each node's scratch_mib
	NodeTierMiB    int64 // size of each node's tier, in memory; default: none
	StorageMiBPerS int64 // storage.mib_per_s of each agent

	Metrics bool   // the daemons serve metrics and profiles; see PrometheusConfig
	Traces  string // unix:PATH of a collector of traces

	Page net.Listener // for the web page, from ListenOutside; default: none

	Exe      string // the fermata binary; default: this one
	LogLevel string // log level of the daemons; default info
	LogJSON  bool   // they log JSON
	Logger   hclog.Logger

	// Ready is called when all daemons have been started. Unless Rootless, the nodes may need
	// another second to register. link logs a browser in to the web page, and is empty without Page.
	Ready func(socket, link string)
}

// command returns the command of a daemon, with the flags for its log.
func (l *lab) command(args ...string) *exec.Cmd {
	if l.cfg.LogJSON {
		args = append(args, "--log-json")
	}
	cmd := exec.Command(l.cfg.Exe, append(args, "--log-level", l.cfg.LogLevel)...)
	if l.lifeline != nil {
		cmd.Stdin, cmd.Env = l.lifeline, append(os.Environ(), lifelineMark+"=1")
	}
	return cmd
}

func (c *Config) applyDefaults() error {
	if c.Nodes == 0 {
		c.Nodes = 2
	}
	if c.Coordinators == 0 {
		c.Coordinators = 1
	}
	if c.LogLevel == "" {
		c.LogLevel = "info"
	}
	if c.Logger == nil {
		c.Logger = hclog.NewNullLogger()
	}
	if c.NAT && c.NATAllow == nil {
		c.NATAllow = []string{everywhere}
	}
	var err error
	if c.Exe == "" {
		if c.Exe, err = os.Executable(); err != nil {
			return fmt.Errorf("find the fermata binary: %w", err)
		}
	}
	if c.Dir, err = typed.Abs(c.Dir); err != nil {
		return fmt.Errorf("lab directory: %w", err)
	}
	if c.Repository == "" {
		c.Repository = layoutOf(c.Dir).repository()
	}
	if c.Repository, err = typed.Abs(c.Repository); err != nil {
		return fmt.Errorf("repository: %w", err)
	}
	guests, copies := int64(4096), int64(1024)
	if c.Rootless {
		var machine unix.Sysinfo_t
		if err := unix.Sysinfo(&machine); err != nil {
			return fmt.Errorf("read the size of this machine's memory: %w", err)
		}
		guests, copies = fitMemory(int64(machine.Totalram)*int64(machine.Unit)>>20, c.Nodes)
	}
	c.NodeMemoryMiB, c.NodeCaptureMiB = cmp.Or(c.NodeMemoryMiB, guests), cmp.Or(c.NodeCaptureMiB, copies)
	return nil
}

// fitMemory divides a machine's memory among nodes, in MiB. Guests get half of it, which is what a tmpfs holds by
// default (tmpfs(5)). An agent takes one and a half times its memory for copies, so a third is left to the user.
func fitMemory(machine int64, nodes int) (guests, copies int64) {
	each := machine / int64(max(nodes, 1))
	return max(each/2, 1), max(each/8, 1)
}

// Validate returns an error that names all problems.
func (c *Config) Validate() error {
	var errs []error
	if c.Nodes < 1 || c.Nodes > maxNodes {
		errs = append(errs, fmt.Errorf("--nodes %d: want 1 to %d", c.Nodes, maxNodes))
	}
	if c.Coordinators < 1 || c.Coordinators > maxCoordinators {
		errs = append(errs, fmt.Errorf("--coordinators %d: want 1 to %d", c.Coordinators, maxCoordinators))
	}
	if _, err := exec.LookPath(etcdProgram); err != nil && c.runsEtcd() && !c.Rootless {
		errs = append(errs, fmt.Errorf("--coordinators %d: %w; install etcd-server, or give --etcd", c.Coordinators, err))
	}
	for i, b := range c.Bridges {
		if b == "" || len(b) > 15 || strings.ContainsAny(b, "/ ") || slices.Contains(c.Bridges[:i], b) {
			errs = append(errs, fmt.Errorf("--bridge %q: want a name of up to 15 characters without a space or a slash, each name once", b))
		}
	}
	if c.Lease != 0 && c.Lease < time.Second {
		errs = append(errs, fmt.Errorf("--lease %s: want at least 1s", c.Lease))
	}
	if c.NodeMemoryMiB < 0 || c.NodeCaptureMiB < 0 || c.NodeScratchMiB < 0 {
		errs = append(errs, errors.New("--node-scratch, --node-memory and --node-capture must not be negative"))
	}
	if err := qemu.MemoryKind(c.GuestMemory).Validate(); err != nil {
		errs = append(errs, fmt.Errorf("--guest-memory: %w", err))
	}
	if c.Rootless {
		errs = append(errs, c.checkLoopback())
	} else {
		errs = append(errs, layoutOf(c.Dir).check())
	}
	return errors.Join(append(errs, c.checkTraces(), c.checkStorage(), c.checkNAT())...)
}

// Check returns an error if Run would refuse cfg. It changes nothing.
func Check(cfg Config) error {
	if err := cfg.applyDefaults(); err != nil {
		return err
	}
	return cfg.Validate()
}

// lab is a running lab.
type lab struct {
	cfg      Config
	layout   layout
	lifeline *os.File // the standard input of daemons; nil unless Rootless

	coordinators, nodes []place
	starting            atomic.Bool // a rootless lab is waiting for its nodes
}

// Run runs a lab until ctx ends. Unless it is Rootless, the caller must have called EnterNamespace.
func Run(ctx context.Context, cfg Config) (err error) {
	if !cfg.Rootless && !inOwnNamespace() {
		return errors.New("run lab: the process is not in its own network namespace")
	}
	if err := cfg.applyDefaults(); err != nil {
		return err
	}
	if err := cfg.Validate(); err != nil {
		return err
	}
	l := &lab{cfg: cfg, layout: layoutOf(cfg.Dir)}
	run := l.runPrivileged
	if cfg.Rootless {
		run = l.runRootless
		unix.Umask(0o077) // the daemons inherit it, and the limits
		softlimit.Lift()
		if err := makePrivate(cfg.Dir, "the lab's directory"); err != nil {
			return err
		}
	} else if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return fmt.Errorf("create lab directory: %w", err)
	}
	lock, err := l.layout.lock()
	if err != nil {
		return err
	}
	return errors.Join(l.layout.runWatched(ctx, run), lock.Close())
}

func (l *lab) runPrivileged(ctx context.Context) (err error) {
	if err := l.layout.endEarlier(); err != nil {
		return err
	}
	// From here on, the lab removes everything outside its directory, however it ends.
	defer func() { err = errors.Join(err, l.cleanUp()) }()
	if err := os.MkdirAll(l.layout.memory, 0o700); err != nil {
		return fmt.Errorf("create directory for guest memory: %w", err)
	}
	if err := l.prepare(ctx); err != nil {
		return err
	}
	u, err := newUnderlay(l.cfg.KernelNetwork)
	if err != nil {
		return err
	}
	return l.supervise(ctx, namespaces{u, &l.cfg})
}

func (l *lab) runRootless(ctx context.Context) (err error) {
	local, err := l.settleLocal()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, local.Close()) }()
	if err := errors.Join(makePrivate(l.cfg.Repository, "the repository"), l.layout.clear(ctx)); err != nil {
		return err
	}
	scratch, err := memoryPlaces().Open("lab-" + rand.Text())
	if err != nil {
		return err
	}
	l.layout.memory = scratch.Memory
	defer func() { err = errors.Join(err, l.cleanUp(), scratch.Close(context.WithoutCancel(ctx))) }()
	var held *os.File
	if l.lifeline, held, err = os.Pipe(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, held.Close(), l.lifeline.Close()) }()
	if err := l.prepare(ctx); err != nil {
		return err
	}
	l.starting.Store(true)
	return l.supervise(ctx, &loopback{})
}

// endEarlier ends the daemons that a killed lab left behind in this directory.
func (l layout) endEarlier() error {
	var errs []error
	for _, file := range labnet.PIDFiles(l.dir) {
		errs = append(errs, endEarlier(file, filepath.Dir(file)))
	}
	return errors.Join(errs...)
}

// endHelpers ends the processes that outlive the agents.
func (l layout) endHelpers(ctx context.Context) (err error) {
	nodes, _ := os.ReadDir(filepath.Join(l.local, "nodes")) // there may be none yet
	for _, node := range nodes {
		if node.IsDir() {
			err = errors.Join(err, nodeagent.EndHelpers(ctx, l.state(node.Name())))
		}
	}
	return err
}

// cleanUp ends the guests and helpers whose agent was not there to do it, because it was just being started
// again, and removes the lab's files outside its directory. No agent may be running.
func (l *lab) cleanUp() error {
	ctx, cancel := context.WithTimeout(context.Background(), stopBudget)
	defer cancel()
	ended, err := qemu.EndStrays(ctx, l.layout.memory)
	if err != nil {
		return err
	}
	if ended > 0 {
		l.cfg.Logger.Warn("ended guests that had no agent", "guests", ended)
	}
	errs := []error{l.layout.endHelpers(ctx)}
	if err := os.RemoveAll(l.layout.memory); err != nil {
		errs = append(errs, fmt.Errorf("remove guest memory: %w", err))
	}
	return errors.Join(errs...)
}

// prepare creates the certificates, directories and the repository, unless they exist.
func (l *lab) prepare(ctx context.Context) error {
	if err := l.certificates().make(); err != nil {
		return err
	}
	for i := range l.cfg.Nodes {
		if err := os.MkdirAll(l.layout.node(nodeName(i)), 0o700); err != nil {
			return fmt.Errorf("create node directory: %w", err)
		}
	}
	cache := l.layout.containers()
	if err := os.MkdirAll(cache, 0o700); err != nil {
		return fmt.Errorf("create the cache of containers: %w", err)
	}
	if !l.cfg.Rootless { // other users may run jobs
		if err := os.Chmod(cache, os.ModeSticky|0o777); err != nil {
			return fmt.Errorf("create the cache of containers: %w", err)
		}
		if err := l.layout.writeLauncher(l.cfg.Nodes); err != nil {
			return err
		}
	}
	key, err := l.repositoryKey()
	if err != nil {
		return err
	}
	repo := repository.Config{Dir: l.cfg.Repository, Key: key}
	_, err = repository.Create(ctx, repo)
	if errors.Is(err, repository.ErrExists) {
		// Open it, so that a problem is reported here and not only in a daemon's log.
		_, err = repository.Open(ctx, repo)
	}
	return err
}

func (l *lab) certificates() certificates {
	return certificates{dir: l.layout.certs(), nodes: l.cfg.Nodes, log: l.cfg.Logger}
}

// repositoryKey returns the key in the lab's directory. If there is none, it creates one if
// Config.Encrypt is set, and returns nil otherwise.
func (l *lab) repositoryKey() (*seal.Key, error) {
	path := l.layout.repositoryKey()
	_, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		if !l.cfg.Encrypt {
			return nil, nil
		}
		key, err := seal.NewKey(nil)
		if err != nil {
			return nil, err
		}
		err = os.WriteFile(path, []byte(key.Text()), 0o600)
		return &key, err
	}
	key, err := seal.KeyFile(path)
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	return &key, nil
}

// agentSettings holds the settings that the lab writes to an agent's configuration file.
type agentSettings struct {
	Name         string   `yaml:"name"`
	StateDir     string   `yaml:"state_dir"`
	MemoryDir    string   `yaml:"memory_dir"`
	Repository   string   `yaml:"repository"`
	KeyFile      string   `yaml:"repository_key_file,omitempty"`
	Listen       string   `yaml:"listen"`
	FabricListen string   `yaml:"fabric_listen"`
	Coordinators []string `yaml:"coordinators"`
	Certificate  string   `yaml:"certificate"`
	Key          string   `yaml:"key"`
	CA           string   `yaml:"ca"`
	MemoryMiB    int64    `yaml:"memory_mib"`
	CaptureMiB   int64    `yaml:"capture_mib"`
	ScratchMiB   int64    `yaml:"scratch_mib,omitempty"`
	GuestMemory  string   `yaml:"guest_memory,omitempty"`

	Bridges       map[string]string `yaml:"bridges,omitempty"`
	KernelNetwork *kernelSettings   `yaml:"kernel_network,omitempty"`

	FabricPlaintext bool `yaml:"fabric_plaintext,omitempty"`
	NoPacing        bool `yaml:"no_pacing,omitempty"`
	NoReferences    bool `yaml:"no_references,omitempty"`

	LazyMiBPerS int64 `yaml:"lazy_mib_per_s,omitempty"`

	Tier    *tierSettings    `yaml:"tier,omitempty"`
	Storage *storageSettings `yaml:"storage,omitempty"`

	AllowedPaths []string `yaml:"allowed_paths"`
	JobsDir      string   `yaml:"jobs_dir"`
	Cgroup       string   `yaml:"cgroup,omitempty"`

	Monitor monitorSettings `yaml:",inline"`
}

type kernelSettings struct {
	Interface string `yaml:"interface"`
	Port      uint16 `yaml:"port"`
}

func (l *lab) startAgent(name string, n place) (*daemon, error) {
	dir, certs := l.layout.node(name), filepath.Join(l.layout.certs(), name)
	config := filepath.Join(dir, "agent.yaml")
	bridges := map[string]string{}
	for _, b := range l.cfg.Bridges {
		bridges[b] = b
	}
	s := agentSettings{
		Name: name, StateDir: l.layout.state(name), MemoryDir: filepath.Join(l.layout.memory, name),
		Repository: l.cfg.Repository, KeyFile: RepositoryKeyFile(l.cfg.Dir), Listen: n.service, FabricListen: n.fabric,
		Coordinators: l.coordinatorAddresses(),
		Certificate:  certs + ".crt", Key: certs + ".key", CA: filepath.Join(l.layout.certs(), identity.CACertFile),
		MemoryMiB: l.cfg.NodeMemoryMiB, CaptureMiB: l.cfg.NodeCaptureMiB, Bridges: bridges,
		FabricPlaintext: l.cfg.FabricPlaintext, NoPacing: l.cfg.NoPacing, NoReferences: l.cfg.NoReferences, LazyMiBPerS: l.cfg.LazyMiBPerS,
		// Allow every path: only the user who runs the lab has its operator's certificate, and
		// the agents have that user's rights. Nodes search for moved images only in the others.
		AllowedPaths: []string{"/", l.layout.containers()},
		ScratchMiB:   l.cfg.NodeScratchMiB,
		GuestMemory:  l.cfg.GuestMemory,
		Tier:         l.tierSettings(name),
		Storage:      l.storageSettings(),
		JobsDir:      filepath.Join(dir, "jobs"),
		Monitor:      l.monitorSettings(n),
	}
	if l.cfg.Rootless {
		s.Cgroup = lifecycle.NoCgroup
	}
	if l.cfg.KernelNetwork {
		s.KernelNetwork = &kernelSettings{Interface: labnet.Port, Port: kernelPort}
	}
	if l.cfg.Cache != "" {
		s.AllowedPaths = append(s.AllowedPaths, l.cfg.Cache)
	}
	if err := writeSettings(config, s); err != nil {
		return nil, err
	}
	cmd := l.command("agent", "--config", config, "--destroy-on-sigint")
	l.offerNAT(cmd)
	return start("agent of "+name, n.ns, cmd, filepath.Join(dir, "agent.log"), filepath.Join(dir, "agent.pid"))
}

func address(ip net.IP, port int) string { return net.JoinHostPort(ip.String(), strconv.Itoa(port)) }

func writeSettings(path string, settings any) error {
	b, err := yaml.Marshal(settings)
	if err != nil {
		return fmt.Errorf("encode %s: %w", filepath.Base(path), err)
	}
	if err := os.WriteFile(path, b, 0o600); err != nil {
		return fmt.Errorf("write %s: %w", filepath.Base(path), err)
	}
	return nil
}
