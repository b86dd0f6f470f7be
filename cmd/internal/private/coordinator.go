package private

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	clientv3 "go.etcd.io/etcd/client/v3"

	"fermata/cmd/internal/private/ledger"
	"fermata/coordinator"
	"fermata/coordinator/etcdembed"
	"fermata/coordinator/leader"
	"fermata/coordinator/store"
	"fermata/coordinator/store/etcdstore"
	"fermata/imageio/repository"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

// leaderTTL outlasts any suspension of a job. No other coordinator waits for it.
const leaderTTL = 365 * 24 * time.Hour

// coordination is a coordinator with its etcd, in this process.
type coordination struct {
	store   store.Store // set before elected
	elected atomic.Bool
	stop    context.CancelFunc
	stopped chan struct{}
	err     error // set before stopped is closed
}

// coordinate returns when the coordinator serves, and knows the cluster of record.
func coordinate(ctx context.Context, n *Node, l *ledger.Ledger, record ledger.Record) (*coordination, error) {
	id, err := n.issue(identity.RoleCoordinator)
	if err != nil {
		return nil, err
	}
	own := func(ctx context.Context) error { return takeOwnership(ctx, n.ticket, id, l) }
	if err := own(ctx); err != nil {
		return nil, err
	}
	logFile, err := os.OpenFile(n.path("coordinator.log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	log := hclog.New(&hclog.LoggerOptions{Name: "coordinator", Output: logFile})
	// The data of this etcd need not outlast the machine, because the next attempt has the ledger.
	etcd, err := etcdembed.New(etcdembed.Config{
		Dir: n.path("etcd"), Listen: "127.0.0.1:0", Identity: id, UnsafeNoFsync: true, Logger: log.Named("etcd"),
	})
	if err != nil {
		return nil, errors.Join(err, logFile.Close())
	}
	c := &coordination{stopped: make(chan struct{})}
	var serving context.Context
	serving, c.stop = context.WithCancel(l.Deposed())
	made := make(chan *coordinator.Coordinator, 1)
	go func() {
		defer close(c.stopped)
		err := etcd.Run(context.WithoutCancel(ctx), func(running context.Context, client *clientv3.Client) error {
			defer context.AfterFunc(running, c.stop)()
			if err := etcdstore.EndEarlier(running, client, ""); err != nil { // see Revive
				return err
			}
			built, err := c.assemble(client, n, id, owningStore{ledger.Store{Ledger: l}, own}, record, log)
			if err != nil {
				return err
			}
			made <- built
			return built.Run(serving)
		})
		c.err = errors.Join(err, logFile.Close())
	}()
	var built *coordinator.Coordinator
	err = c.await(ctx, func() (bool, error) {
		select {
		case built = <-made:
		default:
		}
		return built != nil && built.Started() && c.elected.Load(), nil
	})
	if err != nil {
		c.end()
		return nil, err
	}
	return c, nil
}

// takeOwnership makes the repository that of this attempt's authority.
func takeOwnership(ctx context.Context, t ticket, id *identity.Identity, l *ledger.Ledger) error {
	repo, err := repository.Open(ctx, repository.Config{Dir: t.repository()})
	if err != nil {
		return err
	}
	if owner, err := repo.Owner(ctx); err == nil && owner.Installation == id.Installation() {
		return nil
	} else if err := l.Check(ctx); err != nil {
		return err
	}
	if _, err := repo.Disown(ctx); err != nil && !errors.Is(err, repository.ErrNotFound) {
		return err
	}
	return repo.Own(ctx, id.Installation(), "job "+t.Job+" on "+t.Leader)
}

// owningStore takes the repository again before each round. An earlier attempt may have been delayed in takeOwnership.
type owningStore struct {
	ledger.Store
	own func(context.Context) error
}

// NextEpoch implements store.Store.
func (s owningStore) NextEpoch(ctx context.Context, f store.Fence, cluster string, atLeast uint64) (uint64, error) {
	epoch, err := s.Store.NextEpoch(ctx, f, cluster, atLeast)
	if err == nil {
		_ = s.own(ctx) // the round reports what is wrong with the repository
	}
	return epoch, err
}

func (c *coordination) assemble(
	client *clientv3.Client, n *Node, id *identity.Identity, noted owningStore, record ledger.Record, log hclog.Logger,
) (_ *coordinator.Coordinator, err error) {
	if c.store, err = etcdstore.New(etcdstore.Config{Client: client, Logger: log.Named("store")}); err != nil {
		return nil, err
	}
	address := n.ticket.Coordinator.String()
	candidate, err := leader.New(leader.Config{Client: client, Address: address, TTL: leaderTTL, Logger: log})
	if err != nil {
		return nil, err
	}
	noted.Store.Store = c.store
	return coordinator.New(coordinator.Config{
		Listen: []string{address}, Identity: id, Repository: repository.Config{Dir: n.ticket.repository()},
		State:         &coordinator.State{Store: noted, Elector: seeder{candidate, record, c}},
		ShutdownGrace: time.Second, Logger: log,
	})
}

// seeder is an election whose first winner finds the cluster of the last attempt.
type seeder struct {
	*leader.Candidate
	record ledger.Record
	of     *coordination
}

// Run implements coordinator.Elector.
func (s seeder) Run(ctx context.Context, lead func(context.Context, store.Fence) error) error {
	return s.Candidate.Run(ctx, func(ctx context.Context, f store.Fence) error {
		if !s.of.elected.Load() {
			if err := s.record.Seed(ctx, s.of.store, f); err != nil {
				return fmt.Errorf("restore the record of the job's cluster: %w", err)
			}
		}
		s.of.elected.Store(true)
		return lead(ctx, f)
	})
}

// Leader implements coordinator.Elector.
func (s seeder) Leader(ctx context.Context) (string, error) {
	l, err := s.Candidate.Leader(ctx)
	return l.Address, err
}

// await waits for a condition, unless the coordinator ends first.
func (c *coordination) await(ctx context.Context, holds func() (bool, error)) error {
	return wait.Until(ctx, 5*time.Millisecond, func() (bool, error) {
		select {
		case <-c.stopped:
			return true, c.ending()
		default:
			return holds()
		}
	})
}

func (c *coordination) ending() error {
	return fault.New(fault.Unavailable, "the job's coordinator has ended: %v", c.err)
}

// endBudget is several times the ShutdownGrace of the coordinator, after which it has been deposed.
const endBudget = 5 * time.Second

// end does not wait for connections on which no handshake comes. Any user of the nodes can open one, and gRPC would
// give it two minutes.
func (c *coordination) end() {
	c.stop()
	select {
	case <-c.stopped:
	case <-time.After(endBudget):
	}
}

// WhileServing returns a context that ends when the coordinator does. Its cause is ErrDeposed if another attempt has
// the job, whose files this one must then leave alone.
func (s *Site) WhileServing(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		select {
		case <-ctx.Done():
		case <-s.ledger.Deposed().Done():
			cancel(context.Cause(s.ledger.Deposed()))
		case <-s.coordinator.stopped:
			cancel(cmp.Or(context.Cause(s.ledger.Deposed()), s.coordinator.ending()))
		}
	}()
	return ctx, func() { cancel(nil) }
}

// AwaitAgents returns when the agents of all nodes have registered, and this node is among them.
func (s *Site) AwaitAgents(ctx context.Context) error {
	t, arrived := s.ticket, 0
	err := s.coordinator.await(ctx, func() (bool, error) {
		nodes, _ := s.coordinator.store.Nodes(ctx) // the next look may succeed
		if arrived = len(nodes); arrived < len(t.Shares) {
			return false, wait.For(ctx, time.Duration(arrived)*time.Millisecond) // each look reads them all
		}
		if _, err := s.coordinator.store.Node(ctx, t.Leader); errors.Is(err, store.ErrNotFound) {
			return true, fault.WithHint(fault.New(fault.Invalid, "this command runs on %s, which is no node of its job",
				t.Leader), "submit it with sbatch, or start a shell on the first node with srun --pty")
		}
		return true, nil
	})
	if err != nil && ctx.Err() != nil {
		return fault.WithHint(fault.New(fault.Unavailable, "the agents of only %d of the job's %d nodes have reached %s",
			arrived, len(t.Shares), t.Coordinator), "if a firewall is in the way, "+chooseInterface)
	}
	return err
}

// AwaitLoss returns a node whose lease has expired for some time, or nothing when ctx ends. In an installation, another
// agent would take its guests over. Here, nobody may notice that it has died, because the node itself is well.
func (s *Site) AwaitLoss(ctx context.Context, patience time.Duration) (node string) {
	const pause = 5 * time.Second
	silent := map[string]time.Duration{} // counted in looks, because the whole job may have been suspended
	_ = wait.Until(ctx, pause, func() (bool, error) {
		nodes, _ := s.coordinator.store.Nodes(ctx) // the next look may succeed
		for _, n := range nodes {
			if silent[n.GetName()] += pause; n.GetAlive() {
				delete(silent, n.GetName())
			} else if silent[n.GetName()] > max(patience, 2*pause) {
				node = n.GetName()
			}
		}
		return node != "", nil
	})
	return node
}
