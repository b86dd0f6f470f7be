package etcdstore

import (
	"context"
	"crypto/sha256"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// Nearly all heartbeats change nothing, and a request to etcd costs far more than one more key in it. So the
// heartbeats of many nodes share their requests.

// patiencePerNode and longestPatience set how long a heartbeat waits for others. With 1,000 nodes and the default
// lease, 15 of them arrive in that time. A small site hardly waits.
const (
	patiencePerNode = 50 * time.Microsecond
	longestPatience = 50 * time.Millisecond
)

func (s *Store) patience() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return min(time.Duration(len(s.heard))*patiencePerNode, longestPatience)
}

// description is the digest of the lasting fields of a node's description.
type description [sha256.Size]byte

func describe(info *api.NodeInfo) (description, error) {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(lasting(info))
	return sha256.Sum256(b), err
}

// matched says that one revision of a node's record was found to hold a description.
type matched struct {
	fence       store.Fence // under which it was read; a store that was restored uses revisions again
	revision    int64
	description description
	seen        int64 // the record's last-seen time
}

// beat is a heartbeat that changes nothing, provided that etcd still has the record and the lease.
type beat struct {
	node   string
	record matched
	lease  clientv3.LeaseID
}

// renewOnly renews a node's lease if nothing has to be written. Otherwise it returns false.
func (s *Store) renewOnly(
	ctx context.Context, f store.Fence, info *api.NodeInfo, d description, ttl time.Duration,
) (bool, error) {
	s.mu.Lock()
	h := s.heard[info.GetName()]
	s.mu.Unlock()
	if h.record.fence != f || h.record.description != d || h.ttl != ttl || !recent(h.record.seen, info) {
		return false, nil
	}
	renewed, err := s.beats.ask(ctx, s.patience(), beat{info.GetName(), h.record, h.lease}, s.renewAll)
	if err != nil {
		return false, s.readError(err, "register node "+info.GetName())
	}
	return renewed, nil
}

// recent reports whether a record with this last-seen time need not be written for info.
func recent(seen int64, info *api.NodeInfo) bool {
	age := time.Duration(info.GetLastSeenUnixNs() - seen)
	return age >= 0 && age < recordEvery
}

// renewAll renews the leases of the beats whose fence, record and lease are as they expect, and reports which.
func (s *Store) renewAll(ctx context.Context, beats []beat) ([]bool, error) {
	f := beats[0].record.fence
	var gets []clientv3.Op
	for _, b := range beats {
		gets = append(gets,
			clientv3.OpGet(s.keys.node(b.node), clientv3.WithKeysOnly()), clientv3.OpGet(s.keys.alive(b.node)))
	}
	renewed := make([]bool, len(beats))
	resp, err := s.transact(ctx, s.holds(f), gets...)
	if err != nil || !resp.Succeeded {
		return renewed, err
	}
	var leases []clientv3.LeaseID
	for i, b := range beats {
		record, alive := only(resp.Responses[2*i]), only(resp.Responses[2*i+1])
		renewed[i] = b.record.fence == f && record != nil && record.ModRevision == b.record.revision &&
			alive != nil && clientv3.LeaseID(alive.Lease) == b.lease
		if renewed[i] {
			leases = append(leases, b.lease)
		}
	}
	living := s.keepAlive(ctx, leases)
	for i, b := range beats {
		renewed[i] = renewed[i] && slices.Contains(living, b.lease)
	}
	return renewed, nil
}

// only returns what a read of one key has found, or nil.
func only(r *etcdserverpb.ResponseOp) *mvccpb.KeyValue {
	if kvs := r.GetResponseRange().GetKvs(); len(kvs) > 0 {
		return kvs[0]
	}
	return nil
}

// keepAlive renews leases over one stream, and returns those that etcd has confirmed. It reports no error, because
// each of the others is then renewed on its own.
func (s *Store) keepAlive(ctx context.Context, leases []clientv3.LeaseID) (living []clientv3.LeaseID) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	stream, err := clientv3.RetryLeaseClient(s.client).LeaseKeepAlive(ctx)
	if err != nil {
		return nil
	}
	for _, id := range leases {
		if stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(id)}) != nil {
			return nil
		}
	}
	for range leases {
		resp, err := stream.Recv()
		if err != nil {
			break
		}
		if resp.TTL > 0 { // otherwise the lease has expired
			living = append(living, clientv3.LeaseID(resp.ID))
		}
	}
	return living
}

// PooledOutline implements store.Store.
func (s *Store) PooledOutline(ctx context.Context, name string) (store.Cluster, error) {
	kv, err := s.clusterReads.ask(ctx, s.patience(), s.keys.cluster(name), s.readEach)
	if err != nil {
		return store.Cluster{}, s.readError(err, "read cluster "+name)
	}
	return s.outline(name, kv)
}

// readEach returns the record of each key, or nil. It reads a key that occurs several times only once.
func (s *Store) readEach(ctx context.Context, keys []string) ([]*mvccpb.KeyValue, error) {
	distinct := slices.Compact(slices.Sorted(slices.Values(keys)))
	gets := make([]clientv3.Op, len(distinct))
	for i, key := range distinct {
		gets[i] = clientv3.OpGet(key)
	}
	resp, err := s.transact(ctx, nil, gets...)
	if err != nil {
		return nil, err
	}
	found := make([]*mvccpb.KeyValue, len(keys))
	for i, key := range keys {
		found[i] = only(resp.Responses[slices.Index(distinct, key)])
	}
	return found, nil
}
