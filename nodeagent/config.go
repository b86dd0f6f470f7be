package nodeagent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"
	"golang.org/x/sys/unix"

	"fermata/imageio/repository"
	"fermata/imageio/seal"
	"fermata/nodeagent/admission"
	"fermata/nodeagent/gateway"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/lifecycle"
	"fermata/nodeagent/tier"
	"fermata/nodeagent/wire"
	"fermata/protocol/address"
	"fermata/protocol/identity"
	"fermata/vmm/qemu"
)

// DefaultAllowedPaths returns the directories whose files a specification may name unless the
// configuration says otherwise. FHS 3.0 puts data of services and kernels there.
func DefaultAllowedPaths() []string { return []string{"/srv", "/boot"} }

// Config configures an agent. The zero value of an optional field selects the default stated beside
// it.
type Config struct {
	Name string // required: the node's name, as in its certificate

	StateDir  string // required: journal, sockets and consoles; survives a restart of the agent
	MemoryDir string // required: directory of the guests' memory files, on tmpfs or hugetlbfs
	// GuestMemory is the kind of memory that launched guests get. Default: qemu.MemoryAuto.
	GuestMemory qemu.MemoryKind
	Repository  repository.Config // required: Dir, on the parallel file system
	// RepositoryKey returns the repository's key; the agent calls it whenever it opens the
	// repository. Default: Repository.Key.
	RepositoryKey func(ctx context.Context) (*seal.Key, error)

	Tier tier.Settings // where the node keeps transient checkpoints. Default: nowhere

	Listen          string // required: host:port of the Node service
	Advertise       string // address at which others reach the Node service. Default: Listen
	FabricListen    string // required: host:port for the links of other agents
	FabricAdvertise string // address at which other agents reach FabricListen. Default: FabricListen

	Coordinators []string // addresses to register with; if empty, the agent waits for calls

	Identity  *identity.Identity // required unless Plaintext
	Plaintext bool               // no TLS; loopback only
	// FabricPlaintext turns off TLS on the links between agents only. Anybody who can reach
	// FabricListen can then read the guests' frames and send frames to them, so the network must be
	// trusted. All agents need the same setting.
	FabricPlaintext bool

	MemoryBytes int64 // for guests and the files that branches share. Default: 80 % of what the tier leaves
	// AgentBytes is the memory for copies, frames and the index of stored pages; see memory.go.
	// Default: 75 % of what MemoryBytes and the tier leave, or one and a half times CaptureBytes.
	AgentBytes   int64
	CaptureBytes int64 // part of AgentBytes for copies and pre-images of guests' memory. Default: two thirds

	// AllowedPaths are the directories whose files specifications may name: kernels, RAM disks,
	// disk images, and sockets of QEMUs to be adopted. Default: /srv and /boot.
	AllowedPaths []string
	defaultPaths bool // AllowedPaths was not set; see exemptClusters

	// Bridges maps the names that specifications use to the Linux bridges of this node that
	// clusters may be connected to. If empty, clusters have no way out of this node.
	Bridges map[string]string
	Gateway gateway.Site // what the gateways of clusters may do. Default: no NAT

	KernelNetwork KernelNetwork // Default: the node does not offer the transport kernel

	Jobs       admission.Dir // where the hooks of a batch system admit jobs. Default: admission.DefaultDir
	JobBridges []string      // names of the Bridges that jobs may use

	QEMU string // QEMU binary. Default: that of the bundle, or else qemu-system-x86_64
	// QEMUUser is the user that QEMU runs as. The user needs no permission on any file. With root,
	// QEMU is not confined. Default: fermata-qemu if that user exists, else nobody.
	QEMUUser string
	// Cgroup is a directory of the cgroup2 file system in which each guest gets its own cgroup, or
	// "none". Default: a directory below the agent's own cgroup if that was delegated to it, else
	// fermata at the top of the file system. If neither can be made, guests stay in the agent's
	// cgroup.
	Cgroup   string
	Watchdog []string // command that runs watchdog.Serve. Default: this binary with "watchdog"
	// DataPlane is the command that runs dataplane.Main. Default: this binary with
	// "data-plane".
	DataPlane []string

	// DrainBudget bounds how long a cut waits for a guest to consume the frames sent to it before
	// the guest is paused. The guest runs during that time. Default: 2s.
	DrainBudget time.Duration

	// NoPacing stores checkpoints at full speed even while guests lack processors. Checkpoints are then
	// durable sooner, but guests answer more slowly meanwhile.
	NoPacing bool

	// NoReferences stores pages even if a base image outside the repository contains them.
	NoReferences bool

	// ConsoleBytes is how much console output of each guest is kept, and how much output of its
	// QEMU. Older output is dropped. Default: 64 MiB.
	ConsoleBytes int64

	// ScratchBytes is how much disk space below StateDir a checkpoint may use for the old content of
	// blocks that guests overwrite while their disks are being read. It never gets more than half of
	// the free space. Default: half of the free space.
	ScratchBytes int64

	// SpillDir is a directory on a local disk for the old contents of memory that exceed CaptureBytes. They take at
	// most SpillBytes, and half of its free space. Defaults: StateDir, and no limit.
	SpillDir   string
	SpillBytes int64
	NoSpill    bool // guests wait for the repository instead

	// LazyBytesPerSecond limits how fast lazy disks are copied in the background. Data that a guest or
	// a checkpoint waits for is exempt. Default: no limit.
	LazyBytesPerSecond int64

	// DestroyOn destroys the node's guests when the context of Run ends with this cause; it is
	// meant for labs. Otherwise guests outlive their agent, and the next agent recovers them.
	DestroyOn error
	// Mortal makes the guests and all other processes of the agent end with it, even if it is killed. It is for an agent
	// that has no successor, such as one that a job has started. It holds for the whole process, so run no other agent there.
	// Such an agent also saves memory at some cost in speed.
	Mortal bool

	Version string       // version of the program, shown by node show
	Logger  hclog.Logger // default: discard the log

	Metrics prometheus.Registerer // default: no metrics
	Tracer  trace.Tracer          // default: no traces
}

func (c *Config) applyDefaults() error {
	if c.Advertise == "" {
		c.Advertise = c.Listen
	}
	if c.FabricAdvertise == "" {
		c.FabricAdvertise = c.FabricListen
	}
	if c.ConsoleBytes == 0 {
		c.ConsoleBytes = defaultConsoleBytes
	}
	if c.DrainBudget == 0 {
		c.DrainBudget = 2 * time.Second
	}
	if c.Jobs == "" {
		c.Jobs = admission.DefaultDir
	}
	if c.AllowedPaths == nil {
		c.AllowedPaths, c.defaultPaths = DefaultAllowedPaths(), true
	}
	if c.Logger == nil {
		c.Logger = hclog.NewNullLogger()
	}
	if _, err := c.divideMemory(); err != nil {
		return err
	}
	c.Repository.IndexBytes = c.indexBytes()
	c.Repository.Frugal = c.Repository.Frugal || c.Mortal
	return nil
}

// Validate checks the configuration and reports all its problems at once.
func (c *Config) Validate() error {
	var errs []error
	missing := func(name, value string) {
		if value == "" {
			errs = append(errs, fmt.Errorf("%s: missing", name))
		}
	}
	missing("name", c.Name)
	missing("state_dir", c.StateDir)
	missing("memory_dir", c.MemoryDir)
	missing("repository", c.Repository.Dir)
	for _, a := range []struct{ name, value string }{
		{"listen", c.Listen}, {"fabric_listen", c.FabricListen},
	} {
		if _, _, err := net.SplitHostPort(a.value); err != nil {
			errs = append(errs, fmt.Errorf("%s: %q is not host:port", a.name, a.value))
			continue
		}
		if c.Plaintext {
			if err := identity.PlaintextAllowed(a.value); err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", a.name, err))
			}
		}
	}
	for _, a := range []struct{ name, value, listens string }{
		{"advertise", c.Advertise, c.Listen}, {"fabric_advertise", c.FabricAdvertise, c.FabricListen},
	} {
		switch {
		case a.value == a.listens && address.Wildcard(a.value):
			errs = append(errs, fmt.Errorf("%s: missing, and %s stands for every address of this node; name one that others can reach, such as %s",
				a.name, a.value, exampleAddress(c.Name, a.value)))
		case a.value != a.listens:
			if err := address.CheckDialled(a.value); err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", a.name, err))
			}
		}
	}
	for _, a := range c.Coordinators {
		if err := address.Check(a); err != nil {
			errs = append(errs, fmt.Errorf("coordinators: %w", err))
		}
	}
	switch {
	case c.Identity == nil && !c.Plaintext:
		errs = append(errs, errors.New("certificate: missing (or ask for plain text on loopback)"))
	case c.Identity != nil && c.Identity.Peer().Name != c.Name:
		errs = append(errs, fmt.Errorf("name: %q, but the certificate is for %s", c.Name, c.Identity.Peer()))
	}
	for _, name := range c.JobBridges {
		if _, offered := c.Bridges[name]; !offered {
			errs = append(errs, fmt.Errorf("job_bridges: %s is not among bridges", name))
		}
	}
	for _, dir := range c.AllowedPaths {
		if !filepath.IsAbs(dir) {
			errs = append(errs, fmt.Errorf("allowed_paths: %q is not absolute", dir))
		}
	}
	if c.Cgroup != "" && c.Cgroup != lifecycle.NoCgroup && !filepath.IsAbs(c.Cgroup) {
		errs = append(errs, fmt.Errorf("cgroup: %q is neither an absolute path nor %s", c.Cgroup, lifecycle.NoCgroup))
	}
	for name, device := range c.Bridges {
		if err := guest.CheckName("bridge", name); err != nil {
			errs = append(errs, fmt.Errorf("bridges: %w", err))
		}
		if device == "" || len(device) >= unix.IFNAMSIZ || strings.ContainsAny(device, "/ ") {
			errs = append(errs, fmt.Errorf("bridges: %s: %q cannot be the name of a bridge", name, device))
		}
	}
	errs = append(errs, c.checkMemory(), c.Gateway.Validate(), c.Tier.Validate())
	for _, other := range []struct{ name, dir string }{
		{"state_dir", c.StateDir}, {"memory_dir", c.MemoryDir}, {"repository", c.Repository.Dir},
	} {
		if c.Tier.Dir != "" && filepath.Clean(c.Tier.Dir) == filepath.Clean(other.dir) {
			errs = append(errs, fmt.Errorf("tier.dir: must differ from %s, because nothing else may use it", other.name))
		}
	}
	if err := c.GuestMemory.Validate(); err != nil {
		errs = append(errs, fmt.Errorf("guest_memory: %w", err))
	}
	if c.ConsoleBytes < minConsoleBytes {
		errs = append(errs, fmt.Errorf("console_mib: must be at least %d KiB", minConsoleBytes>>10))
	}
	if c.ScratchBytes < 0 {
		errs = append(errs, errors.New("scratch_mib: must not be negative"))
	}
	if c.SpillBytes < 0 {
		errs = append(errs, errors.New("spill_mib: must not be negative; no_spill turns spilling off"))
	}
	if c.LazyBytesPerSecond < 0 {
		errs = append(errs, errors.New("lazy_mib_per_s: must not be negative"))
	}
	if c.DrainBudget < 0 {
		errs = append(errs, fmt.Errorf("drain_budget: must not be negative (%s)", c.DrainBudget))
	}
	return errors.Join(errs...)
}

// exampleAddress returns an address that others might use to reach the node, for an error.
func exampleAddress(node, listen string) string {
	_, port, _ := net.SplitHostPort(listen) // checked before
	return net.JoinHostPort(node, port)
}

// KernelNetwork enables the transport kernel on a node.
type KernelNetwork = wire.KernelNetwork
