package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/impair"
)

// Sizes of the frames that show that a trace has started and that it has reported everything.
const (
	first = 58
	last  = 59
)

// follow traces a node's network until the returned function is called. That function returns
// the reported events as text, without the frames of sizes first and last, which the node's
// guest sends to peer to synchronise with the trace.
func (n *node) follow(t *testing.T, peer int) (end func() string) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var (
		mu       sync.Mutex
		reported string
		sizes    = map[int]int{}
	)
	ended := make(chan error, 1)
	go func() {
		ended <- n.fabric.Trace(ctx, clusterName, "net", func(events []fabric.Traced, lost uint64) error {
			mu.Lock()
			defer mu.Unlock()
			for _, e := range events {
				sizes[len(e.Data)]++
				switch {
				case e.Point:
					reported += fmt.Sprintf("[%s %d]", e.NIC, e.Epoch)
				case e.Struck != "":
					reported += fmt.Sprintf("{%s %d %s}", e.NIC, len(e.Data), e.Struck)
				case len(e.Data) != first && len(e.Data) != last:
					reported += fmt.Sprintf("(%s %d %d)", e.NIC, len(e.Data), e.Epoch)
				}
			}
			if lost != 0 {
				return fmt.Errorf("%d events lost", lost)
			}
			return nil
		})
	}()
	until := func(size int) {
		awaitTrue(t, "traced frame", func() bool {
			n.guests[0].send(peer, size)
			mu.Lock()
			defer mu.Unlock()
			return sizes[size] > 0
		})
	}
	until(first)
	return func() string {
		until(last)
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
		return reported
	}
}

// The trace reports each frame once, at its sender's node, in order and with its colour. It
// reports a guest's point between the frames that the guest sent before and after it.
func TestTrace_ReportsFramesAndPoints(t *testing.T) {
	w := newRig(t, 2, 1, 0, nil)
	a, b := w.nodes[0], w.nodes[1]
	endA, endB := a.follow(t, b.guests[0].id), b.follow(t, a.guests[0].id)
	a.guests[0].send(b.guests[0].id, 60)
	for _, n := range w.nodes {
		must(t, n.fabric.BeginCut(clusterName, 2, w.members(), patience))
	}
	a.cutGuest(t, 2)
	b.cutGuest(t, 2)
	a.guests[0].send(b.guests[0].id, 61)
	b.guests[0].send(a.guests[0].id, 62)
	if got, want := endA(), "(g1/nic0 60 1)[g1/nic0 2](g1/nic0 61 2)"; got != want {
		t.Errorf("at a: %s, want %s", got, want)
	}
	if got, want := endB(), "[g2/nic0 2](g2/nic0 62 2)"; got != want {
		t.Errorf("at b: %s, want %s", got, want)
	}
	for _, n := range w.nodes {
		n.fabric.EndCut(clusterName, 2)
	}
	w.awaitAll()
}

// The receiver's node reports a frame again if a fault has an effect on it, and says which.
func TestTrace_MarksStruckFrames(t *testing.T) {
	for _, rule := range []impair.Rule{
		{Action: impair.Drop}, {Action: impair.Corrupt}, {Action: impair.Duplicate},
		{Action: impair.Delay, Delay: time.Millisecond}, {Action: impair.Reorder, Delay: time.Hour},
	} {
		t.Run(string(rule.Action), func(t *testing.T) {
			w := newRig(t, 2, 1, 0, nil)
			to, from := w.nodes[0].guests[0], w.nodes[1].guests[0]
			end := w.nodes[0].follow(t, from.id)
			rule.Links, rule.Skip, rule.Count = []impair.Link{{From: "g2", To: "g1"}}, 1, 1
			w.beginFault(rule)
			to.setDeaf(true) // it would take a corrupted frame for an error
			for size := 60; size < 64; size++ {
				from.send(to.id, size)
			}
			w.awaitHits(1)
			w.readFault(true)
			if got, want := end(), fmt.Sprintf("{g1/nic0 61 fault f: %s, from g2 to g1}", rule.Action); got != want {
				t.Errorf("%s, want %s", got, want)
			}
		})
	}
}

func TestTrace_Refuses(t *testing.T) {
	w := newRig(t, 1, 1, 0, nil)
	f := w.nodes[0].fabric
	none := func([]fabric.Traced, uint64) error { return nil }
	if err := f.Trace(t.Context(), "nope", "net", none); !errors.Is(err, fabric.ErrUnknownCluster) {
		t.Errorf("unknown cluster: %v", err)
	}
	if err := f.Trace(t.Context(), clusterName, "nope", none); !errors.Is(err, fabric.ErrUnknownNetwork) {
		t.Errorf("unknown network: %v", err)
	}
	ended := make(chan error, 1)
	go func() { ended <- f.Trace(context.Background(), clusterName, "net", none) }()
	must(t, f.RemoveCluster(clusterName))
	if err := <-ended; !errors.Is(err, fabric.ErrClosed) && !errors.Is(err, fabric.ErrUnknownCluster) {
		t.Errorf("trace of a cluster that was removed: %v, want %v", err, fabric.ErrClosed)
	}
}
