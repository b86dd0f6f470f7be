package fabric_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"fermata/nodeagent/fabric"
)

// record is the result of a cut for one guest: its point and its channel state.
type record struct {
	point
	channel [][]byte
}

// channelFor decodes the channel state of guest id, without the flooded frames that the
// guest's device would filter out.
func (r record) channelFor(t testing.TB, id int) []stamp {
	t.Helper()
	var stamps []stamp
	for _, b := range r.channel {
		if s := stampOf(t, b); s.dst == id || s.dst == everybody {
			stamps = append(stamps, s)
		}
	}
	return stamps
}

var errGivenUp = errors.New("abandoned on purpose")

// patience is longer than any test runs.
const patience = 10 * testBudget

// cut takes the node through the cut of an epoch, as a node agent does. The cut must have
// begun. Its guests always run again afterwards. giveUp is the number of the step before
// which cut fails on purpose; 0 means never.
func (n *node) cut(ctx context.Context, epoch uint64, coloured bool, giveUp int) (_ map[int]record, err error) {
	defer func() {
		for i := range n.guests {
			n.resume(i)
		}
		n.fabric.EndCut(clusterName, epoch)
	}()
	records := make(map[int]record)
	steps := n.barrier(ctx, epoch, records)
	if coloured {
		steps = n.coloured(ctx, epoch, records)
	}
	steps = append(steps,
		func() error { return n.fabric.SendMarkers(clusterName, epoch) },
		func() error { return n.fabric.WaitMarkers(ctx, clusterName, epoch) },
		func() error {
			state, err := n.fabric.ChannelState(clusterName, epoch)
			for i, g := range n.guests {
				r := records[g.id]
				r.channel = state[n.ports[i].Key()]
				records[g.id] = r
			}
			return err
		})
	for i, step := range steps {
		if i+1 == giveUp {
			return nil, errGivenUp
		}
		jitter(200 * time.Microsecond)
		if err := step(); err != nil {
			return nil, err
		}
	}
	return records, nil
}

// fewestSteps is the least number of steps that a cut has.
const fewestSteps = 4

// barrier returns the steps that stop all guests of the node before any of them runs again.
func (n *node) barrier(ctx context.Context, epoch uint64, records map[int]record) []func() error {
	all := func(f func(i int) error) func() error {
		return func() error {
			for i := range n.guests {
				if err := f(i); err != nil {
					return err
				}
			}
			return nil
		}
	}
	return []func() error{
		all(func(i int) error { return errors.Join(n.ports[i].Gate(), n.ports[i].Drain(ctx)) }),
		all(func(i int) error { n.halt(i, records); return nil }),
		all(func(i int) error { return n.recolour(ctx, epoch, i) }),
	}
}

// coloured returns the steps that cut one guest after the other, in random order.
func (n *node) coloured(ctx context.Context, epoch uint64, records map[int]record) []func() error {
	steps := make([]func() error, len(n.guests))
	for k, i := range rand.Perm(len(n.guests)) {
		steps[k] = func() error {
			if err := errors.Join(n.ports[i].Gate(), n.ports[i].Drain(ctx)); err != nil {
				return err
			}
			n.halt(i, records)
			if err := n.recolour(ctx, epoch, i); err != nil {
				return err
			}
			n.resume(i)
			return nil
		}
	}
	return steps
}

func (n *node) halt(i int, records map[int]record) {
	jitter(300 * time.Microsecond)
	g := n.guests[i]
	g.stop()
	records[g.id] = record{point: g.now()}
}

func (n *node) recolour(ctx context.Context, epoch uint64, i int) error {
	return n.fabric.Recolour(ctx, clusterName, epoch, n.ports[i].Key().Guest)
}

func (n *node) resume(i int) {
	n.guests[i].cont()
	jitter(50 * time.Microsecond)
	n.ports[i].Ungate()
}

// jitter varies the schedule. No test relies on how long it takes.
func jitter(most time.Duration) {
	timer := time.NewTimer(rand.N(most))
	<-timer.C
}

// cut begins a cut on all nodes and then takes them through it concurrently. If quitter ≥ 0,
// that node gives up before a random step, and the others after a short time limit.
func (w *rig) cut(epoch uint64, coloured bool, quitter int) (map[int]record, error) {
	w.t.Helper()
	limit := testBudget
	if quitter >= 0 {
		limit = 5 * time.Millisecond
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	var (
		nodes sync.WaitGroup
		mu    sync.Mutex
		all   = make(map[int]record)
		errs  []error
	)
	for _, n := range w.nodes {
		must(w.t, n.fabric.BeginCut(clusterName, epoch, w.members(), patience))
	}
	for i, n := range w.nodes {
		nodes.Go(func() {
			giveUp := 0
			if i == quitter {
				giveUp = 1 + rand.IntN(fewestSteps)
			}
			jitter(2 * time.Millisecond)
			records, err := n.cut(ctx, epoch, coloured, giveUp)
			mu.Lock()
			defer mu.Unlock()
			for id, r := range records {
				all[id] = r
			}
			if err != nil {
				errs = append(errs, fmt.Errorf("node %s: %w", n.name, err))
			}
		})
	}
	nodes.Wait()
	return all, errors.Join(errs...)
}

// checkCut checks that a cut is consistent. The frames that a guest had received at its point,
// followed by those in its channel state, must be exactly the frames that were sent to it
// before the senders' points, in order. No frame is then lost, duplicated or reordered, and
// none that was sent after a sender's point is included. checkCut returns the number of frames
// in the channel states.
func checkCut(t testing.TB, epoch uint64, records map[int]record) (recorded int) {
	t.Helper()
	due := dueByPair(points(records))
	for dst, d := range records {
		channel := d.channelFor(t, dst)
		recorded += len(channel)
		got := bySource(append(slices.Clone(d.received), channel...))
		for src := range records {
			compareFrames(t, fmt.Sprintf("cut %d, guest %d from guest %d", epoch, dst, src), got[src], due[pair{src, dst}])
		}
	}
	return recorded
}

func points(records map[int]record) map[int]point {
	m := make(map[int]point, len(records))
	for id, r := range records {
		m[id] = r.point
	}
	return m
}

// traffic has every guest send random frames until stop is called. Senders pause between
// bursts so that the race detector keeps up.
func (w *rig) traffic() (stop func()) {
	done := make(chan struct{})
	var senders sync.WaitGroup
	all := w.guests()
	for _, g := range all {
		senders.Go(func() {
			for {
				for range 1 + rand.IntN(8) {
					if !g.send(pickReceiver(all, g), pickSize()) {
						return
					}
				}
				timer := time.NewTimer(rand.N(2 * time.Millisecond))
				select {
				case <-done:
					timer.Stop()
					return
				case <-timer.C:
				}
			}
		})
	}
	return sync.OnceFunc(func() { close(done); senders.Wait() })
}

// checkNoPurge checks that no frame was inside a QEMU when it was stopped.
func (w *rig) checkNoPurge() {
	w.t.Helper()
	for _, g := range w.guests() {
		g.mu.Lock()
		if g.purged != 0 {
			w.t.Errorf("guest %d: QEMU discarded %d frames when it was stopped, want none", g.id, g.purged)
		}
		g.mu.Unlock()
	}
}

var cutKinds = []struct {
	name     string
	coloured bool
}{{"barrier", false}, {"coloured", true}}

// early returns how often frames had to wait for their receivers' points.
func (w *rig) early() (n uint64) {
	for _, node := range w.nodes {
		for _, p := range node.ports {
			n += p.Stats().Early
		}
	}
	return n
}

// interpose puts a proxy in front of every node.
func (w *rig) interpose() map[string]*proxy {
	w.t.Helper()
	proxies := make(map[string]*proxy)
	var peers []fabric.Peer
	for _, n := range w.nodes {
		p := newProxy(w.t, n.addr)
		proxies[n.name] = p
		peers = append(peers, fabric.Peer{Node: n.name, Address: p.addr()})
	}
	for _, n := range w.nodes {
		if err := n.fabric.SetPeers(clusterName, peers); err != nil {
			w.t.Fatal(err)
		}
	}
	return proxies
}

// cutGuest cuts the only guest of a node.
func (n *node) cutGuest(t *testing.T, epoch uint64) {
	t.Helper()
	records := make(map[int]record)
	for _, step := range n.coloured(budget(t), epoch, records) {
		must(t, step())
	}
}
