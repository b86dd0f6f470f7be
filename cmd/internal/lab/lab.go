// Package lab runs a complete Fermata installation on one machine: an etcd,
// coordinators and several nodes, each in its own network namespace. It writes the
// configuration files that an operator would write, and runs the usual daemons with
// them.
//
// A lab that ends leaves no process, namespace or memory file behind. Only its
// directory stays, so that the next lab there can restart clusters from the
// checkpoints.
package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.yaml.in/yaml/v3"

	"fermata/cmd/internal/lab/labnet"
	"fermata/imageio/repository"
	"fermata/imageio/seal"
	"fermata/nodeagent"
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

	// Coordinators is 1 by default. Several cannot share an embedded etcd, so the lab then runs three
	// members with the program etcd, unless Etcd is given.
	Coordinators int

	// Bridges names the bridges to create on every node. Bridges of the same name are
	// connected to one network. Specifications can use them as uplinks and bridges.
	Bridges []string

	// NAT lets guests reach the network namespace Outside, from OpenOutside, which Run then requires.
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

	NodeMemoryMiB  int64 // each node's memory for guests; default 4096
	NodeCaptureMiB int64 // each node's memory for copies of guest memory; default 1024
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

	// Ready is called when all daemons have been started. The nodes may need another
	// second to register. link logs a browser in to the web page, and is empty without Page.
	Ready func(socket, link string)
}

// command returns the command of a daemon, with the flags for its log.
func (c *Config) command(args ...string) *exec.Cmd {
	if c.LogJSON {
		args = append(args, "--log-json")
	}
	return exec.Command(c.Exe, append(args, "--log-level", c.LogLevel)...)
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
		c.Repository = layout{c.Dir}.repository()
	}
	if c.Repository, err = typed.Abs(c.Repository); err != nil {
		return fmt.Errorf("repository: %w", err)
	}
	if c.NodeMemoryMiB == 0 {
		c.NodeMemoryMiB = 4096
	}
	if c.NodeCaptureMiB == 0 {
		c.NodeCaptureMiB = 1024
	}
	return nil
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
	if _, err := exec.LookPath(etcdProgram); err != nil && c.runsEtcd() {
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
	return errors.Join(append(errs, layout{c.Dir}.check(), c.checkTraces(), c.checkStorage(), c.checkNAT())...)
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
	cfg    Config
	layout layout
	net    *underlay
}

// Run runs a lab until ctx ends. The caller must have called EnterNamespace.
func Run(ctx context.Context, cfg Config) (err error) {
	if !inOwnNamespace() {
		return errors.New("run lab: the process is not in its own network namespace")
	}
	if err := cfg.applyDefaults(); err != nil {
		return err
	}
	if err := cfg.Validate(); err != nil {
		return err
	}
	l := &lab{cfg: cfg, layout: layout{cfg.Dir}}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return fmt.Errorf("create lab directory: %w", err)
	}
	lock, err := l.layout.lock()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if err := l.endEarlier(); err != nil {
		return err
	}
	// From here on, the lab removes everything outside its directory, however it ends.
	defer func() { err = errors.Join(err, l.cleanUp()) }()
	if err := os.MkdirAll(l.layout.memory(), 0o700); err != nil {
		return fmt.Errorf("create directory for guest memory: %w", err)
	}
	if err := l.prepare(ctx); err != nil {
		return err
	}
	if l.net, err = newUnderlay(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.net.Close()) }()
	defer l.certificates().keep(ctx)()

	return l.supervise(ctx)
}

// endEarlier ends the daemons that a killed lab left behind in this directory.
func (l *lab) endEarlier() error {
	var errs []error
	for _, file := range labnet.PIDFiles(l.cfg.Dir) {
		errs = append(errs, endEarlier(file, filepath.Dir(file)))
	}
	return errors.Join(errs...)
}

// cleanUp ends the guests and helpers whose agent was not there to do it, because it was just being started
// again, and removes the lab's files outside its directory. No agent may be running.
func (l *lab) cleanUp() error {
	ctx, cancel := context.WithTimeout(context.Background(), stopBudget)
	defer cancel()
	ended, err := qemu.EndStrays(ctx, l.layout.memory())
	if err != nil {
		return err
	}
	if ended > 0 {
		l.cfg.Logger.Warn("ended guests that had no agent", "guests", ended)
	}
	var errs []error
	for i := range l.cfg.Nodes {
		errs = append(errs, nodeagent.EndHelpers(ctx, l.layout.state(nodeName(i))))
	}
	if err := os.RemoveAll(l.layout.memory()); err != nil {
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
	if err := errors.Join(os.MkdirAll(cache, 0o700), os.Chmod(cache, os.ModeSticky|0o777)); err != nil {
		return fmt.Errorf("create the cache of containers: %w", err)
	}
	if err := l.layout.writeLauncher(l.cfg.Nodes); err != nil {
		return err
	}
	if err := l.writePrometheusConfig(); err != nil {
		return err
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

	Bridges map[string]string `yaml:"bridges,omitempty"`

	FabricPlaintext bool `yaml:"fabric_plaintext,omitempty"`
	NoPacing        bool `yaml:"no_pacing,omitempty"`
	NoReferences    bool `yaml:"no_references,omitempty"`

	LazyMiBPerS int64 `yaml:"lazy_mib_per_s,omitempty"`

	Tier    *tierSettings    `yaml:"tier,omitempty"`
	Storage *storageSettings `yaml:"storage,omitempty"`

	AllowedPaths []string `yaml:"allowed_paths"`
	JobsDir      string   `yaml:"jobs_dir"`

	Monitor monitorSettings `yaml:",inline"`
}

func (l *lab) startAgent(name string, n host) (*daemon, error) {
	dir, certs := l.layout.node(name), filepath.Join(l.layout.certs(), name)
	config := filepath.Join(dir, "agent.yaml")
	bridges := map[string]string{}
	for _, b := range l.cfg.Bridges {
		bridges[b] = b
	}
	err := writeSettings(config, agentSettings{
		Name: name, StateDir: l.layout.state(name), MemoryDir: filepath.Join(l.layout.memory(), name),
		Repository: l.cfg.Repository, KeyFile: RepositoryKeyFile(l.cfg.Dir), Listen: address(n.addr, portAgent), FabricListen: address(n.addr, portFabric),
		Coordinators: l.coordinatorAddresses(),
		Certificate:  certs + ".crt", Key: certs + ".key", CA: filepath.Join(l.layout.certs(), identity.CACertFile),
		MemoryMiB: l.cfg.NodeMemoryMiB, CaptureMiB: l.cfg.NodeCaptureMiB, Bridges: bridges,
		FabricPlaintext: l.cfg.FabricPlaintext, NoPacing: l.cfg.NoPacing, NoReferences: l.cfg.NoReferences, LazyMiBPerS: l.cfg.LazyMiBPerS,
		// Allow every path: only the user who runs the lab has its operator's certificate, and
		// that user is root on this machine anyway. Nodes search for moved images only in the others.
		AllowedPaths: []string{"/", l.layout.containers()},
		ScratchMiB:   l.cfg.NodeScratchMiB,
		GuestMemory:  l.cfg.GuestMemory,
		Tier:         l.tierSettings(name),
		Storage:      l.storageSettings(),
		JobsDir:      filepath.Join(dir, "jobs"),
		Monitor:      l.monitorSettings(n.addr),
	})
	if err != nil {
		return nil, err
	}
	cmd := l.cfg.command("agent", "--config", config, "--destroy-on-sigint")
	l.offerNAT(cmd)
	return start("agent of "+name, &n.ns, cmd, filepath.Join(dir, "agent.log"), filepath.Join(dir, "agent.pid"))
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
