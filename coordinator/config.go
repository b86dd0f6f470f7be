package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jonboulle/clockwork"
	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"

	"fermata/coordinator/history"
	"fermata/coordinator/job"
	"fermata/coordinator/keeper"
	"fermata/coordinator/site"
	"fermata/coordinator/store"
	"fermata/imageio/repository"
	"fermata/protocol/address"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// Config holds what a Coordinator needs. The zero value of an optional field
// selects the default written beside it.
type Config struct {
	// Listen lists the addresses that serve the Operator and Registry services: host:port
	// or unix:PATH. At least one is required.
	Listen []string
	// Advertise is the address to which other coordinators refer callers while this one
	// leads. Default: the first of Listen that is host:port, else the first. In a wildcard
	// address such as 0.0.0.0, which nobody can dial, this machine's name replaces the
	// host.
	Advertise string
	// WebListen is host:port for browsers that have a certificate. Default: the web page is only served through the
	// call Browse.
	WebListen string

	Identity  *identity.Identity // required unless Plaintext
	Plaintext bool               // no TLS; loopback addresses and unix sockets only

	// Etcd stores the state of the coordinator and elects the leader. Required unless State
	// is given.
	Etcd Etcd
	// State replaces Etcd.
	State *State

	// Repository configures the repository of checkpoints. Dir is required and must be a
	// repository.
	Repository repository.Config

	// Writers limits how many nodes write checkpoints to the repository at the same time,
	// over all clusters. Default 0: no limit.
	Writers int

	// NodeLeaseTTL is how long a node counts as alive after it last registered. Default
	// 10s.
	NodeLeaseTTL time.Duration
	Timeouts     Timeouts

	// Verify says how the leader verifies the repository. Default: never.
	Verify keeper.Verification
	// PurgeAge is the age at which the site deletes files on the repository's file system. Rounds avoid
	// old packs, and the leader renews needed files before they reach it. Default 0: the site deletes none.
	PurgeAge time.Duration
	// UpkeepCallsPerSecond limits the calls that sweeps, retention, regular verifications and renewals together
	// make to the repository's file system. 0: no limit.
	UpkeepCallsPerSecond int
	// OnEvent lists commands that the leader runs for entries of the history.
	OnEvent []history.Hook
	// FenceCommand cuts off the node whose name it gets as its last argument. It must succeed for each lost
	// node of a fenced cluster before that is restarted. Default: nodes only fence themselves.
	FenceCommand site.Command

	// JobExpiry is how long the checkpoints of an unfinished batch job are kept after its last attempt.
	// Default 30 days.
	JobExpiry time.Duration
	// JobLimits bound what the batch jobs of each user may have. Default: no limits.
	JobLimits job.Limits

	// ShutdownGrace is how long calls in flight may take to end once Run's context has
	// ended. Their rounds are aborted, and the guests keep running. Default 10s.
	ShutdownGrace time.Duration

	Metrics prometheus.Registerer // default: no metrics
	Tracer  trace.Tracer          // default: no traces

	Clock  clockwork.Clock // for the schedule of checkpoints; default: that of the system
	Logger hclog.Logger    // default: discards
}

// State holds the durable state of the coordinator and the election of the leader that may
// change it.
type State struct {
	Store   store.Store
	Elector Elector
}

// Elector elects the leader.
type Elector interface {
	// Run takes part in the election until ctx ends. It calls lead each time this
	// coordinator is elected. The context of lead ends when the coordinator is deposed.
	// When lead returns, the coordinator gives up its leadership.
	Run(ctx context.Context, lead func(ctx context.Context, f store.Fence) error) error
	// Leader returns the address that the current leader advertises.
	Leader(ctx context.Context) (address string, err error)
}

// minLeaseTTL is the shortest lease that etcd can measure. It still leaves an agent time to
// renew the lease, which it does every third of it.
const minLeaseTTL = time.Second

func (c *Config) applyDefaults() {
	if c.NodeLeaseTTL == 0 {
		c.NodeLeaseTTL = 10 * time.Second
	}
	if c.JobExpiry == 0 {
		c.JobExpiry = 30 * 24 * time.Hour
	}
	if c.ShutdownGrace == 0 {
		c.ShutdownGrace = 10 * time.Second
	}
	if c.Clock == nil {
		c.Clock = clockwork.NewRealClock()
	}
	if c.Logger == nil {
		c.Logger = hclog.NewNullLogger()
	}
	c.Timeouts.applyDefaults()
}

// Validate reports every problem at once.
func (c *Config) Validate() error {
	var errs []error
	if len(c.Listen) == 0 {
		errs = append(errs, errors.New("listen: missing"))
	}
	for _, a := range c.Listen {
		if err := address.Check(a); err != nil {
			errs = append(errs, fmt.Errorf("listen: %w", err))
			continue
		}
		if c.Plaintext {
			if err := identity.PlaintextAllowed(a); err != nil {
				errs = append(errs, fmt.Errorf("listen: %w", err))
			}
		}
	}
	if c.Advertise != "" {
		if err := address.CheckDialled(c.Advertise); err != nil {
			errs = append(errs, fmt.Errorf("advertise: %w", err))
		}
	}
	switch {
	case c.Plaintext && c.Identity != nil:
		errs = append(errs, errors.New("certificate: given together with plaintext"))
	case c.Identity == nil && !c.Plaintext:
		errs = append(errs, errors.New("certificate: missing (or ask for plain text on loopback)"))
	case c.Identity != nil && c.Identity.Peer().Role != identity.RoleCoordinator:
		errs = append(errs, fmt.Errorf("certificate: issued for %s, want role %s", c.Identity.Peer(), identity.RoleCoordinator))
	}
	switch {
	case c.State != nil && c.Etcd.given():
		errs = append(errs, errors.New("etcd: given together with state"))
	case c.State != nil && (c.State.Store == nil || c.State.Elector == nil):
		errs = append(errs, errors.New("state: store or elector missing"))
	case c.State == nil && !c.Etcd.given():
		errs = append(errs, errors.New("etcd: missing"))
	}
	errs = append(errs, c.Etcd.validate(), fault.Wrap(fault.Invalid, c.validateWeb(), "web: listen"))
	if err := c.Repository.Validate(); err != nil {
		errs = append(errs, fmt.Errorf("repository: %w", err))
	}
	if c.Writers < 0 {
		errs = append(errs, fmt.Errorf("writers: negative (%d)", c.Writers))
	}
	if c.NodeLeaseTTL != 0 && c.NodeLeaseTTL < minLeaseTTL {
		errs = append(errs, fmt.Errorf("node_lease_ttl: %s, want at least %s", c.NodeLeaseTTL, minLeaseTTL))
	}
	if n := c.UpkeepCallsPerSecond; n != 0 && n < repository.MinPace {
		errs = append(errs, fmt.Errorf("upkeep_calls_per_s: %d, want at least %d", n, repository.MinPace))
	}
	if c.PurgeAge < 0 {
		errs = append(errs, fmt.Errorf("purge_age: negative (%s)", c.PurgeAge))
	}
	if c.JobExpiry < 0 {
		errs = append(errs, fmt.Errorf("job_expiry: negative (%s)", c.JobExpiry))
	}
	errs = append(errs, fault.Wrap(fault.Invalid, c.JobLimits.Validate(), "job_limits"))
	if c.ShutdownGrace < 0 {
		errs = append(errs, fmt.Errorf("shutdown_grace: negative (%s)", c.ShutdownGrace))
	}
	errs = append(errs, c.Timeouts.validate(), fault.Wrap(fault.Invalid, c.Verify.Validate(), "verify"))
	for i, hook := range c.OnEvent {
		errs = append(errs, fault.Wrap(fault.Invalid, hook.Validate(), "on_event[%d]", i))
	}
	if len(c.FenceCommand.Args) > 0 || c.FenceCommand.Timeout != 0 {
		errs = append(errs, fault.Wrap(fault.Invalid, c.FenceCommand.Validate(), "fence"))
	}
	return errors.Join(errs...)
}
