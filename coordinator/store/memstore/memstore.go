// Package memstore implements store.Store in memory, for unit tests of the coordinator. It
// passes the same tests as etcdstore (package storetest). For tests it adds Elect, which
// deposes the current leader, and Expire, which ends a node's lease.
package memstore

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// Config holds what a Store needs.
type Config struct {
	Now func() time.Time // optional: time.Now when nil; the clock for leases
}

// Store keeps the coordinator's state in memory.
type Store struct {
	now func() time.Time // immutable

	mu         sync.Mutex
	token      uint64                       // of the current leader; guarded by mu
	id         uint64                       // identity of the store; guarded by mu
	clusters   map[string]store.Cluster     // guarded by mu; their Epoch is in epochs
	epochs     map[string]uint64            // guarded by mu
	operations map[string]store.Operation   // guarded by mu; by cluster
	aside      []store.Operation            // guarded by mu; by cluster and epoch
	nodes      map[string]node              // guarded by mu
	cordons    map[string]string            // guarded by mu; by node
	entries    map[bool][]*api.HistoryEntry // guarded by mu; by whether they are routine
	revoked    []byte                       // guarded by mu
}

type node struct {
	info    *api.NodeInfo
	expires time.Time
}

var _ store.Store = (*Store)(nil)

// New returns an empty store without a leader.
func New(cfg Config) *Store {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	return &Store{
		now:        cfg.Now,
		id:         1,
		clusters:   map[string]store.Cluster{},
		epochs:     map[string]uint64{},
		operations: map[string]store.Operation{},
		nodes:      map[string]node{},
		cordons:    map[string]string{},
		entries:    map[bool][]*api.HistoryEntry{},
	}
}

// Elect creates a new leader and returns its fence. The fence of the previous leader
// becomes invalid.
func (s *Store) Elect() store.Fence {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.token++
	return s.fence()
}

// Expire ends the lease of a node at once, as if its agent had died long ago.
func (s *Store) Expire(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n, there := s.nodes[name]; there {
		n.expires = time.Time{}
		s.nodes[name] = n
	}
}

// fence returns the fence of the current leader.
//
// Preconditions: mu is held.
func (s *Store) fence() store.Fence {
	return store.Fence{Key: fmt.Sprintf("leader/%d", s.token), Token: s.token, Store: s.id}
}

// write runs change under the lock unless the fence is outdated or ctx has ended.
func (s *Store) write(ctx context.Context, f store.Fence, change func() error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.token == 0 || f != s.fence() {
		return store.Fenced(f)
	}
	return change()
}

// cluster returns a copy of the record with its epoch.
//
// Preconditions: mu is held.
func (s *Store) cluster(name string) (store.Cluster, error) {
	c, there := s.clusters[name]
	if !there {
		return store.Cluster{}, store.NotFound("cluster", name)
	}
	c = c.Clone()
	c.Epoch = s.epochs[name]
	return c, nil
}

// Clusters implements store.Store.
func (s *Store) Clusters(ctx context.Context) ([]store.Cluster, error) {
	return s.ClustersWithPrefix(ctx, "")
}

// ClustersWithPrefix implements store.Store.
func (s *Store) ClustersWithPrefix(ctx context.Context, prefix string) ([]store.Cluster, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []store.Cluster
	for _, name := range slices.Sorted(maps.Keys(s.clusters)) {
		if !strings.HasPrefix(name, prefix) {
			continue
		}
		c, err := s.cluster(name)
		if err != nil {
			return nil, err
		}
		all = append(all, c)
	}
	return all, ctx.Err()
}

// Cluster implements store.Store.
func (s *Store) Cluster(ctx context.Context, name string) (store.Cluster, error) {
	if err := ctx.Err(); err != nil {
		return store.Cluster{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.cluster(name)
}

// Outline implements store.Store.
func (s *Store) Outline(ctx context.Context, name string) (store.Cluster, error) {
	c, err := s.Cluster(ctx, name)
	c.Spec, c.Epoch, c.Assignments = nil, 0, nil
	return c, err
}

// PooledOutline implements store.Store.
func (s *Store) PooledOutline(ctx context.Context, name string) (store.Cluster, error) {
	return s.Outline(ctx, name)
}

// CreateCluster implements store.Store.
func (s *Store) CreateCluster(ctx context.Context, f store.Fence, c store.Cluster) error {
	return s.write(ctx, f, func() error {
		if err := c.Validate(); err != nil {
			return err
		}
		if _, there := s.clusters[c.Name]; there {
			return store.Exists("cluster", c.Name)
		}
		s.clusters[c.Name] = c.Clone()
		return nil
	})
}

// UpdateCluster implements store.Store.
func (s *Store) UpdateCluster(ctx context.Context, f store.Fence, name string, change func(*store.Cluster) error) error {
	return s.write(ctx, f, func() error { return s.changeCluster(name, change) })
}

// changeCluster applies change to the record of a cluster.
//
// Preconditions: mu is held.
func (s *Store) changeCluster(name string, change func(*store.Cluster) error) error {
	c, err := s.cluster(name)
	if err != nil {
		return err
	}
	next, err := c.Changed(change)
	if err != nil {
		return err
	}
	s.clusters[name] = next.Clone()
	return nil
}

// DeleteCluster implements store.Store.
func (s *Store) DeleteCluster(ctx context.Context, f store.Fence, name string) error {
	return s.write(ctx, f, func() error {
		if running, there := s.operations[name]; there {
			return store.Busy(running)
		}
		delete(s.clusters, name)
		return nil
	})
}

// NextEpoch implements store.Store.
func (s *Store) NextEpoch(ctx context.Context, f store.Fence, cluster string, atLeast uint64) (uint64, error) {
	var next uint64
	err := s.write(ctx, f, func() error {
		if err := store.CheckName("cluster", cluster); err != nil {
			return err
		}
		if err := store.CheckEpoch(cluster, atLeast); err != nil {
			return err
		}
		next = max(s.epochs[cluster]+1, atLeast)
		s.epochs[cluster] = next
		return nil
	})
	return next, err
}

// BeginOperation implements store.Store.
func (s *Store) BeginOperation(ctx context.Context, f store.Fence, op store.Operation, change func(*store.Cluster) error) error {
	return s.write(ctx, f, func() error {
		if err := op.Validate(); err != nil {
			return err
		}
		running, busy := s.operations[op.Cluster]
		if busy && running.ID == op.ID {
			return nil
		}
		if _, err := s.cluster(op.Cluster); err != nil {
			return err
		}
		if busy {
			return store.Busy(running)
		}
		if err := s.changeCluster(op.Cluster, change); err != nil {
			return err
		}
		s.operations[op.Cluster] = op.Clone()
		return nil
	})
}

// AdvanceOperation implements store.Store.
func (s *Store) AdvanceOperation(ctx context.Context, f store.Fence, cluster, id string, phase []byte) error {
	return s.write(ctx, f, func() error {
		if err := store.CheckPhase(id, phase); err != nil {
			return err
		}
		running, there := s.operations[cluster]
		if !there || running.ID != id {
			return store.NotFound("operation", id)
		}
		running.Phase = phase
		s.operations[cluster] = running.Clone()
		return nil
	})
}

// EndOperation implements store.Store.
func (s *Store) EndOperation(ctx context.Context, f store.Fence, cluster, id string, change func(*store.Cluster) error) error {
	return s.write(ctx, f, func() error {
		if running, there := s.operations[cluster]; !there || running.ID != id {
			return nil
		}
		if err := s.changeCluster(cluster, change); err != nil {
			return err
		}
		delete(s.operations, cluster)
		return nil
	})
}

// Operations implements store.Store.
func (s *Store) Operations(ctx context.Context) ([]store.Operation, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []store.Operation
	for _, op := range s.operations {
		all = append(all, op.Clone())
	}
	slices.SortFunc(all, func(a, b store.Operation) int { return cmp.Compare(a.Cluster, b.Cluster) })
	return all, ctx.Err()
}

// SetAside implements store.Store.
func (s *Store) SetAside(ctx context.Context, f store.Fence, cluster, id string, phase []byte) error {
	return s.write(ctx, f, func() error {
		if err := store.CheckPhase(id, phase); err != nil {
			return err
		}
		op, there := s.operations[cluster]
		if !there || op.ID != id {
			return nil
		}
		if err := store.CheckAside(op); err != nil {
			return err
		}
		op.Phase = phase
		delete(s.operations, cluster)
		s.aside = append(s.aside, op.Clone())
		slices.SortFunc(s.aside, store.CompareAside)
		return nil
	})
}

// Unsettled implements store.Store.
func (s *Store) Unsettled(ctx context.Context) ([]store.Operation, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []store.Operation
	for _, op := range s.aside {
		all = append(all, op.Clone())
	}
	return all, ctx.Err()
}

// Settle implements store.Store.
func (s *Store) Settle(ctx context.Context, f store.Fence, cluster string, epoch uint64) error {
	return s.write(ctx, f, func() error {
		s.aside = slices.DeleteFunc(s.aside, func(op store.Operation) bool { return op.Cluster == cluster && op.Epoch == epoch })
		return nil
	})
}

// PutNode implements store.Store.
func (s *Store) PutNode(ctx context.Context, f store.Fence, info *api.NodeInfo, ttl time.Duration) error {
	return s.write(ctx, f, func() error {
		if err := store.CheckNode(info, ttl); err != nil {
			return err
		}
		now := s.now()
		kept := proto.CloneOf(info)
		kept.LastSeenUnixNs = now.UnixNano()
		s.nodes[info.GetName()] = node{info: kept, expires: now.Add(ttl)}
		return nil
	})
}

// Nodes implements store.Store.
func (s *Store) Nodes(ctx context.Context) ([]*api.NodeInfo, error) {
	s.mu.Lock()
	names := slices.Collect(maps.Keys(s.nodes))
	s.mu.Unlock()
	return s.NodesNamed(ctx, names)
}

// NodesNamed implements store.Store.
func (s *Store) NodesNamed(ctx context.Context, names []string) ([]*api.NodeInfo, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []*api.NodeInfo
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		n, known := s.nodes[name]
		if !known {
			continue
		}
		info := proto.CloneOf(n.info)
		info.Alive, info.Cordon = s.now().Before(n.expires), s.cordons[name]
		all = append(all, info)
	}
	return all, ctx.Err()
}

// Node implements store.Store.
func (s *Store) Node(ctx context.Context, name string) (*api.NodeInfo, error) {
	found, err := s.NodesNamed(ctx, []string{name})
	if err != nil {
		return nil, err
	}
	if len(found) == 0 {
		return nil, store.NotFound("node", name)
	}
	return found[0], nil
}

// ForgetNode implements store.Store.
func (s *Store) ForgetNode(ctx context.Context, f store.Fence, name string) error {
	return s.write(ctx, f, func() error {
		delete(s.nodes, name)
		delete(s.cordons, name)
		return nil
	})
}

// CordonNode implements store.Store.
func (s *Store) CordonNode(ctx context.Context, f store.Fence, name, reason string) error {
	return s.write(ctx, f, func() error {
		if _, there := s.nodes[name]; !there {
			return store.NotFound("node", name)
		}
		s.cordons[name] = reason
		return nil
	})
}

// PutEntry implements store.Store.
func (s *Store) PutEntry(ctx context.Context, f store.Fence, e *api.HistoryEntry, routine bool) error {
	return s.write(ctx, f, func() error {
		if err := store.CheckEntry(e); err != nil {
			return err
		}
		others := slices.DeleteFunc(s.entries[routine], func(o *api.HistoryEntry) bool { return o.GetNumber() == e.GetNumber() })
		s.entries[routine] = append(others, proto.CloneOf(e))
		return nil
	})
}

// Entries implements store.Store.
func (s *Store) Entries(ctx context.Context, after uint64, last int) ([]*api.HistoryEntry, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []*api.HistoryEntry
	for _, e := range slices.Concat(s.entries[true], s.entries[false]) {
		if e.GetNumber() > after {
			all = append(all, proto.CloneOf(e))
		}
	}
	return store.NewestEntries(all, last), ctx.Err()
}

// Revocations implements store.Store.
func (s *Store) Revocations(ctx context.Context) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.revoked), ctx.Err()
}

// PutRevocations implements store.Store.
func (s *Store) PutRevocations(ctx context.Context, f store.Fence, list []byte, check func([]byte) error) error {
	return s.write(ctx, f, func() error {
		err := check(s.revoked)
		if err == nil {
			s.revoked = slices.Clone(list)
		}
		return err
	})
}

// Maintain implements store.Store.
func (s *Store) Maintain(ctx context.Context, f store.Fence) error {
	return s.write(ctx, f, func() error {
		for routine, all := range s.entries {
			s.entries[routine] = store.NewestEntries(all, store.MaxEntries)
		}
		return nil
	})
}

// Renew implements store.Store.
func (s *Store) Renew(ctx context.Context, f store.Fence) error {
	return s.write(ctx, f, func() error {
		s.id++
		return nil
	})
}
