// Package etcdstore implements store.Store in etcd 3.4 or later.
//
// Keys, below the prefix:
//
//	store              identity of the store, hexadecimal
//	etcd               ID of the etcd cluster, hexadecimal; differs after a restore
//	leader/LEASE       the election (package leader)
//	clusters/NAME      JSON record of a cluster
//	specs/NAME         its specification, YAML
//	epochs/NAME        last epoch used, decimal; kept when the cluster is deleted
//	operations/NAME    JSON record of the operation on a cluster
//	unsettled/NAME/EPOCH  JSON record of an operation that was set aside
//	nodes/NAME         JSON record of a node's description of itself
//	alive/NAME         empty, under the node's lease
//	cordons/NAME       why no guests are placed on the node
//	revocations        the list of revoked certificates, DER
//	history/CLASS/NUMBER  JSON record of an entry of the history; CLASS is routine or other
//
// A heartbeat renews the lease, and writes nothing unless the node's description has changed:
// etcd keeps every revision until it is compacted, and an idle installation must not make it
// grow.
//
// Every write is one transaction. It checks that the leader's key still matches the fence, and
// that no record on which the write is based has changed. Every read is linearizable.
//
// The leader compacts an etcd that it has to itself, because it cannot query how etcd is configured.
package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	defaultPrefix  = "/fermata"
	defaultTimeout = 5 * time.Second // electing a new etcd leader takes 1 to 2 s

	// maxAttempts bounds how often a write is computed again because a record changed
	// between reading and writing. Only a few goroutines of one leader compete.
	maxAttempts = 16
)

// Config holds what a Store needs.
type Config struct {
	Client  *clientv3.Client // required; the caller closes it
	Prefix  string           // default /fermata; a path without a trailing slash
	Timeout time.Duration    // of one request to etcd. Default 5s
	Now     func() time.Time // optional: time.Now when nil; the source of last-seen times

	// CompactAfter is the age at which the leader compacts old revisions. Only interrupted
	// watches read them, within seconds. Zero leaves compaction to the settings of etcd;
	// the leader then warns if it sees that nothing is compacted.
	CompactAfter time.Duration
	// CompactOnlyAlone leaves compaction to etcd if that has keys outside Prefix. A compaction
	// also discards their history.
	CompactOnlyAlone bool
	Logger           hclog.Logger // optional: discards when nil
}

// Validate reports every problem at once.
func (c Config) Validate() error {
	var errs []error
	if c.Client == nil {
		errs = append(errs, errors.New("client: missing"))
	}
	if err := checkPrefix(c.Prefix); err != nil {
		errs = append(errs, err)
	}
	if c.Timeout < 0 {
		errs = append(errs, fmt.Errorf("timeout: negative (%s)", c.Timeout))
	}
	if c.CompactAfter < 0 {
		errs = append(errs, fmt.Errorf("compact_after: negative (%s)", c.CompactAfter))
	}
	return errors.Join(errs...)
}

// Store keeps the coordinator's state in etcd.
type Store struct {
	client  *clientv3.Client // immutable
	keys    keys             // immutable
	timeout time.Duration    // immutable
	now     func() time.Time // immutable
	log     hclog.Logger     // immutable

	history  history // of etcd's revisions
	outlines memo[store.Cluster]
	nodes    memo[*api.NodeInfo]

	beats        pool[beat, bool]
	clusterReads pool[string, *mvccpb.KeyValue]

	mu    sync.Mutex
	heard map[string]heard // by node; guarded by mu
}

var _ store.Store = (*Store)(nil)

// New returns the store. It does not contact etcd.
func New(cfg Config) (*Store, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("configure store: %w", err)
	}
	if cfg.Timeout == 0 {
		cfg.Timeout = defaultTimeout
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	return &Store{
		client: cfg.Client, keys: keysBelow(cfg.Prefix), timeout: cfg.Timeout, now: cfg.Now, log: cfg.Logger,
		history: history{compactAfter: cfg.CompactAfter, onlyAlone: cfg.CompactOnlyAlone},
		heard:   map[string]heard{},
	}, nil
}

// records holds the values of the keys on which a write depends. Keys without a value are
// absent.
type records map[string]*mvccpb.KeyValue

// update makes one write. It reads keys, calls decide for the operations, and commits them
// unless the leader or one of the records has changed in the meantime. If decide returns no
// operations, there is nothing to write.
func (s *Store) update(ctx context.Context, f store.Fence, what string, keys []string, decide func(records) ([]clientv3.Op, error)) error {
	if f.Key == "" || f.Token == 0 {
		return store.Fenced(f)
	}
	for range maxAttempts {
		found, err := s.readFenced(ctx, f, what, keys)
		if err != nil {
			return err
		}
		ops, err := decide(found)
		if err != nil || len(ops) == 0 {
			return err
		}
		conditions := s.holds(f)
		for _, key := range keys {
			var revision int64 // zero: the key is absent
			if kv := found[key]; kv != nil {
				revision = kv.ModRevision
			}
			conditions = append(conditions, clientv3.Compare(clientv3.ModRevision(key), "=", revision))
		}
		resp, err := s.transact(ctx, conditions, ops...)
		if err != nil {
			return s.writeError(err, what)
		}
		if resp.Succeeded {
			return nil
		}
	}
	return fault.Wrap(fault.Busy, store.ErrConflict, "%s", what)
}

// readFenced reads keys at a revision at which f was valid.
func (s *Store) readFenced(ctx context.Context, f store.Fence, what string, keys []string) (records, error) {
	gets := make([]clientv3.Op, 0, len(keys))
	for _, key := range keys {
		gets = append(gets, clientv3.OpGet(key))
	}
	resp, err := s.transact(ctx, s.holds(f), gets...)
	if err != nil {
		return nil, s.readError(err, what)
	}
	if !resp.Succeeded {
		return nil, store.Fenced(f)
	}
	found := make(records, len(keys))
	for _, r := range resp.Responses {
		for _, kv := range r.GetResponseRange().GetKvs() {
			found[string(kv.Key)] = kv
		}
	}
	return found, nil
}

// holds returns the conditions that f belongs to the current leader and to this store.
func (s *Store) holds(f store.Fence) []clientv3.Cmp {
	return []clientv3.Cmp{
		clientv3.Compare(clientv3.CreateRevision(f.Key), "=", int64(f.Token)),
		clientv3.Compare(clientv3.Value(s.keys.identity), "=", formatIdentity(f.Store)),
	}
}

// rereadPause is the time between two tries of a read.
const rereadPause = 50 * time.Millisecond

// transact commits one transaction. It sets its own deadline, because the client would wait
// forever for an unreachable etcd.
//
// The client never repeats a transaction. One that only reads is repeated here, so that it survives the loss of
// the member that it has asked, and an election.
func (s *Store) transact(ctx context.Context, conditions []clientv3.Cmp, ops ...clientv3.Op) (resp *clientv3.TxnResponse, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	writes := slices.ContainsFunc(ops, func(op clientv3.Op) bool { return !op.IsGet() })
	_ = wait.Until(ctx, rereadPause, func() (bool, error) { // err says more than the end of ctx
		resp, err = s.client.Txn(ctx).If(conditions...).Then(ops...).Commit()
		return writes || !isUnavailable(err), nil
	})
	return resp, err
}

// isUnavailable reports whether a connection has broken, or etcd is without a leader for the moment.
func isUnavailable(err error) bool {
	refusal, ok := errors.AsType[rpctypes.EtcdError](err)
	return status.Code(err) == codes.Unavailable || ok && refusal.Code() == codes.Unavailable
}
