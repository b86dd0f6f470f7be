package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// recordEvery bounds the age of the last-seen time in a node's record. A new leader knows
// nothing newer about a node that was lost together with the previous leader.
const recordEvery = 10 * time.Minute

// heard is what this store remembers about a node between two writes of its record. A
// heartbeat only renews the node's lease, which adds no revision to etcd, and the latest
// description is kept here.
type heard struct {
	info  *api.NodeInfo // latest description; immutable; nil: none since this store was opened
	lease clientv3.LeaseID
	ttl   time.Duration // of lease

	record matched // what the node's record held when it was last compared
}

// PutNode implements store.Store.
func (s *Store) PutNode(ctx context.Context, f store.Fence, info *api.NodeInfo, ttl time.Duration) error {
	if err := store.CheckNode(info, ttl); err != nil {
		return err
	}
	name := info.GetName()
	info = proto.CloneOf(info)
	info.LastSeenUnixNs, info.Alive, info.Cordon = s.now().UnixNano(), false, ""
	d, err := describe(info)
	if err != nil {
		return fmt.Errorf("encode record: %w", err)
	}
	renewed, err := s.renewOnly(ctx, f, info, d, ttl)
	if err == nil && !renewed {
		err = s.putNode(ctx, f, info, d, ttl)
	}
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		// The lease expired between its renewal and the write.
		s.setLease(name, clientv3.NoLease, 0)
		err = s.putNode(ctx, f, info, d, ttl)
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return s.readError(err, "register node "+name) // refused, so nothing was written
		}
	}
	if err == nil {
		s.hear(info)
	}
	return err
}

// putNode renews the node's lease, and writes its record if the description has changed.
func (s *Store) putNode(ctx context.Context, f store.Fence, info *api.NodeInfo, d description, ttl time.Duration) error {
	name := info.GetName()
	what, nodeKey, aliveKey := "register node "+name, s.keys.node(name), s.keys.alive(name)
	return s.update(ctx, f, what, []string{nodeKey, aliveKey}, func(found records) ([]clientv3.Op, error) {
		lease, err := s.renewedLease(ctx, name, ttl)
		if err != nil {
			return nil, s.readError(err, what)
		}
		var ops []clientv3.Op
		if seen, same := s.recorded(found[nodeKey], info); same {
			s.setRecord(name, matched{f, found[nodeKey].ModRevision, d, seen})
		} else {
			value, err := encodeMessage(info)
			if err != nil {
				return nil, err
			}
			ops = append(ops, clientv3.OpPut(nodeKey, value))
		}
		if alive := found[aliveKey]; alive == nil || clientv3.LeaseID(alive.Lease) != lease {
			ops = append(ops, clientv3.OpPut(aliveKey, "", clientv3.WithLease(lease)))
		}
		return ops, nil
	})
}

// recorded reports whether the record kv matches info, except for counters and small
// differences in the last-seen time. It also returns the record's time.
func (s *Store) recorded(kv *mvccpb.KeyValue, info *api.NodeInfo) (seen int64, same bool) {
	if kv == nil {
		return 0, false
	}
	was, err := s.nodes.decode(kv, decodeNode)
	if err != nil {
		return 0, false // writing it again repairs it
	}
	seen = was.GetLastSeenUnixNs()
	return seen, recent(seen, info) && proto.Equal(lasting(was), lasting(info))
}

func (s *Store) setRecord(name string, record matched) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.heard[name]
	h.record = record
	s.heard[name] = h
}

// lasting returns info without the fields that change with every heartbeat.
func lasting(info *api.NodeInfo) *api.NodeInfo {
	info = proto.CloneOf(info)
	info.LastSeenUnixNs, info.Alive = 0, false
	for _, g := range info.GetGuests() {
		g.Nics = nil
	}
	for _, u := range info.GetUplinks() {
		u.FramesReceived, u.FramesSent, u.FramesWaiting, u.FramesDropped = 0, 0, 0, 0
	}
	return info
}

// renewedLease returns a lease that lasts for ttl from now. A new leader knows no leases
// and requests new ones. The old ones expire.
func (s *Store) renewedLease(ctx context.Context, name string, ttl time.Duration) (clientv3.LeaseID, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	s.mu.Lock()
	was := s.heard[name]
	s.mu.Unlock()
	if was.lease != clientv3.NoLease && was.ttl == ttl {
		_, err := s.client.KeepAliveOnce(ctx, was.lease)
		if err == nil {
			return was.lease, nil
		}
		if !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return clientv3.NoLease, err
		}
	}
	// etcd counts in whole seconds. Rounding up never declares a node dead too early.
	granted, err := s.client.Grant(ctx, int64((ttl+time.Second-1)/time.Second))
	if err != nil {
		return clientv3.NoLease, err
	}
	s.setLease(name, granted.ID, ttl)
	return granted.ID, nil
}

func (s *Store) setLease(name string, id clientv3.LeaseID, ttl time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.heard[name]
	h.lease, h.ttl = id, ttl
	s.heard[name] = h
}

// hear remembers the latest description of a node.
func (s *Store) hear(info *api.NodeInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.heard[info.GetName()]
	h.info = info
	s.heard[info.GetName()] = h
}

// newest returns a copy of the latest description of a node: its record, or what it has
// reported since.
func (s *Store) newest(record *api.NodeInfo) *api.NodeInfo {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.heard[record.GetName()].info
	if h == nil || h.GetIncarnation() != record.GetIncarnation() || h.GetLastSeenUnixNs() <= record.GetLastSeenUnixNs() {
		h = record
	}
	return proto.CloneOf(h)
}

// Nodes implements store.Store.
func (s *Store) Nodes(ctx context.Context) ([]*api.NodeInfo, error) {
	return s.readNodes(ctx, []string{""}, clientv3.WithPrefix())
}

const (
	// nodesPerRead is how many nodes one transaction names. Each takes three of the 128 operations that etcd allows
	// by default (--max-txn-ops).
	nodesPerRead = 40
	// manyNodes is the number of nodes from which on it is cheaper to read all of them.
	manyNodes = 8 * nodesPerRead
)

// NodesNamed implements store.Store.
func (s *Store) NodesNamed(ctx context.Context, names []string) ([]*api.NodeInfo, error) {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	if len(names) >= manyNodes {
		all, err := s.Nodes(ctx)
		return slices.DeleteFunc(all, func(n *api.NodeInfo) bool {
			_, wanted := slices.BinarySearch(names, n.GetName())
			return !wanted
		}), err
	}
	var all []*api.NodeInfo
	for some := range slices.Chunk(names, nodesPerRead) {
		found, err := s.readNodes(ctx, some)
		if err != nil {
			return nil, err
		}
		all = append(all, found...)
	}
	return all, nil
}

// Node implements store.Store.
func (s *Store) Node(ctx context.Context, name string) (*api.NodeInfo, error) {
	found, err := s.readNodes(ctx, []string{name})
	if err != nil {
		return nil, err
	}
	if len(found) == 0 {
		return nil, store.NotFound("node", name)
	}
	return found[0], nil
}

// readNodes returns the nodes with these names, or those that the options select.
func (s *Store) readNodes(ctx context.Context, names []string, options ...clientv3.OpOption) ([]*api.NodeInfo, error) {
	var gets []clientv3.Op
	for _, name := range names {
		gets = append(gets, clientv3.OpGet(s.keys.node(name), options...),
			clientv3.OpGet(s.keys.alive(name), options...), clientv3.OpGet(s.keys.cordon(name), options...))
	}
	resp, err := s.transact(ctx, nil, gets...)
	if err != nil {
		return nil, s.readError(err, "list nodes")
	}
	var all []*api.NodeInfo
	for got := range slices.Chunk(resp.Responses, 3) {
		living := byName(s.keys.living(), got[1].GetResponseRange().GetKvs())
		cordons := byName(s.keys.cordons(), got[2].GetResponseRange().GetKvs())
		for _, kv := range got[0].GetResponseRange().GetKvs() {
			record, err := s.nodes.decode(kv, decodeNode)
			if err != nil {
				return nil, err
			}
			info := s.newest(record)
			info.Alive = living[info.GetName()] != nil
			if kv := cordons[info.GetName()]; kv != nil {
				info.Cordon = string(kv.Value)
			}
			all = append(all, info)
		}
	}
	return all, nil
}

// CordonNode implements store.Store.
func (s *Store) CordonNode(ctx context.Context, f store.Fence, name, reason string) error {
	key := s.keys.node(name)
	return s.update(ctx, f, "cordon node "+name, []string{key}, func(found records) ([]clientv3.Op, error) {
		switch {
		case found[key] == nil:
			return nil, store.NotFound("node", name)
		case reason == "":
			return []clientv3.Op{clientv3.OpDelete(s.keys.cordon(name))}, nil
		default:
			return []clientv3.Op{clientv3.OpPut(s.keys.cordon(name), reason)}, nil
		}
	})
}

// ForgetNode implements store.Store.
func (s *Store) ForgetNode(ctx context.Context, f store.Fence, name string) error {
	if err := store.CheckName("node", name); err != nil {
		return err
	}
	err := s.update(ctx, f, "forget node "+name, nil, func(records) ([]clientv3.Op, error) {
		return []clientv3.Op{clientv3.OpDelete(s.keys.node(name)), clientv3.OpDelete(s.keys.alive(name)), clientv3.OpDelete(s.keys.cordon(name))}, nil
	})
	if err == nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.heard, name)
	}
	return err
}
