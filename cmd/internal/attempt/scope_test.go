package attempt_test

import (
	"context"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"

	"fermata/coordinator"
	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// counting is a store that counts the reads whose cost grows with the site.
type counting struct {
	store.Store
	nodes, clusters *atomic.Int32
}

func (c counting) Nodes(ctx context.Context) ([]*api.NodeInfo, error) {
	// The leader itself reads all nodes at its beginning, once a second, and for each sweep of the whole
	// repository, however many jobs there are.
	stack := string(debug.Stack())
	if !strings.Contains(stack, ".Watch(") && !strings.Contains(stack, ".Inherit(") &&
		!strings.Contains(stack, ".keepApart(") {
		c.nodes.Add(1)
	}
	return c.Store.Nodes(ctx)
}

func (c counting) ClustersWithPrefix(ctx context.Context, prefix string) ([]store.Cluster, error) {
	c.clusters.Add(1)
	return c.Store.ClustersWithPrefix(ctx, prefix)
}

func TestRun_ConcernsOnlyTheJobsNodes(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.awaitNodes()
	reads := counting{s.config.State.Store, new(atomic.Int32), new(atomic.Int32)}
	s.reconfigure(func(c *coordinator.Config) { c.State = &coordinator.State{Store: reads, Elector: c.State.Elector} })
	withDisk := specified("guests: [{name: g1}, {name: g2, disks: [{name: d, size: 1MiB}]}]")

	s.nodes[0].Inject(coordinatortest.Create, coordinatortest.Refuse(fault.Invalid, "QEMU does not start"))
	failed := s.admit(uid, "1", s.nodes[0]).script(keyed("stopped"), withDisk)
	_, err := failed.wait()
	wantClass(t, err, fault.Invalid, "QEMU does not start")
	s.reconfigure(func(*coordinator.Config) {}) // the next leader looks at the stopped cluster's hold
	s.admit(uid, "2", s.nodes[:2]...).script().running().preempt()
	finish(s.admit(uid, "2", s.nodes[1]).script().running())

	for _, call := range []coordinatortest.Call{coordinatortest.Describe, coordinatortest.Destroy} {
		if n := s.nodes[2].Calls(call); n > 0 {
			t.Errorf("a node outside the jobs has got %d calls of %s", n, call)
		}
	}
	if nodes, clusters := reads.nodes.Load(), reads.clusters.Load(); nodes > 0 || clusters > 2 {
		t.Errorf("all nodes were read %d times, and all clusters of the user %d times in two terms", nodes, clusters)
	}
}
