package etcdstore_test

import (
	"context"
	"errors"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"fermata/coordinator/etcdembed/etcdtest"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// countedLeases counts the leases that are renewed one by one.
type countedLeases struct {
	clientv3.Lease
	alone int
}

func (c *countedLeases) KeepAliveOnce(
	ctx context.Context, id clientv3.LeaseID,
) (*clientv3.LeaseKeepAliveResponse, error) {
	c.alone++
	return c.Lease.KeepAliveOnce(ctx, id)
}

// TestHeartbeat_NoticesWhatHasChanged lets a node's heartbeats become routine, then changes something behind them.
func TestHeartbeat_NoticesWhatHasChanged(t *testing.T) {
	const prefix = "/beats"
	ctx, client := t.Context(), etcdtest.Client(t)
	leases := &countedLeases{Lease: client.Lease}
	client.Lease = leases
	s, fence := open(t, client, prefix), elect(t, client, prefix, "first")
	node := &api.NodeInfo{Name: "n1", Version: "1"}
	beat := func() error { return s.PutNode(ctx, fence, node, time.Hour) }
	settle := func() {
		t.Helper()
		err := errors.Join(beat(), beat())
		before := leases.alone
		if err := errors.Join(err, beat()); err != nil || leases.alone != before {
			t.Fatalf("a routine heartbeat made a request of its own, or failed: %v", err)
		}
	}
	for name, change := range map[string]func() error{
		"description": func() error { node.Version += "1"; return nil },
		"record":      func() error { _, err := client.Put(ctx, prefix+"/nodes/n1", "damaged"); return err },
		"key":         func() error { _, err := client.Delete(ctx, prefix+"/alive/n1"); return err },
		"lease": func() error {
			resp, err := client.Get(ctx, prefix+"/alive/n1")
			if err == nil {
				_, err = client.Revoke(ctx, clientv3.LeaseID(resp.Kvs[0].Lease))
			}
			return err
		},
	} {
		settle()
		if err := errors.Join(change(), beat()); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		got, err := open(t, client, prefix).Node(ctx, "n1")
		if err != nil || !got.GetAlive() || got.GetVersion() != node.Version {
			t.Errorf("after a change of the %s, etcd has %v, %v", name, got, err)
		}
	}
	settle()
	elect(t, client, prefix, "second")
	if err := beat(); !errors.Is(err, store.ErrFenced) {
		t.Errorf("heartbeat at a deposed leader: %v, want ErrFenced", err)
	}
	if _, err := s.PooledOutline(ctx, "absent"); fault.ClassOf(err) != fault.NotFound {
		t.Errorf("outline of an unknown cluster: %v", err)
	}
}
