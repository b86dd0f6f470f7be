package etcdstore

import (
	"fmt"
	"testing"
	"time"

	"fermata/coordinator/store"
	"fermata/protocol/tier"
)

// Each transient round rewrites the record, and docs/tiers.md advises on etcd by its size.
func TestRecord_OfATieredClusterStaysSmall(t *testing.T) {
	c := store.Cluster{Spec: make([]byte, 1<<16), Assignments: map[string]string{}}
	c.Tier.Partners = map[string]string{}
	for i := range uint64(200) {
		node := fmt.Sprintf("node%03d", i)
		c.Assignments[fmt.Sprint("g", i)], c.Tier.Partners[node] = node, node
		c.Tier.Ledger, _ = c.Tier.BeginDrain().Commit(tier.Checkpoint{Epoch: i + 1, Begun: time.Now(), RawBytes: 1 << 40})
	}
	if value, err := encodeCluster(c); err != nil || len(value) > 10_000 {
		t.Errorf("%d bytes for 200 nodes, %v; want at most 10 KB", len(value), err)
	}
}
