package attempt

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"fermata/cmd/internal/retryable"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// ending is how the guests have ended: with a status, or by a failure.
type ending struct {
	status int
	err    error
}

// watcher looks at a cluster, and copies the consoles of its guests.
type watcher struct {
	Config
	cluster string

	seen  chan *api.Cluster // gets the cluster after each look, unless the previous one is still there
	ended chan ending       // gets the first ending

	finished atomic.Bool // the guests have ended their work

	resets   map[string]uint64   // by guest, at the previous look; only run uses it
	consoles map[string]*console // by guest; it belongs to run until that returns

	writing sync.Mutex // serialises the calls of Console and Note
	hadGap  bool       // see Earlier
	unnoted string     // likewise
	backlog backlog

	mu       sync.Mutex
	told     bool     // a guest has printed its status; guarded by mu
	status   int      // the first status other than 0; guarded by mu
	gap      error    // the first in a console; guarded by mu
	progress Progress // guarded by mu
}

func newWatcher(cfg Config, cluster string) *watcher {
	return &watcher{
		Config: cfg, cluster: cluster, seen: make(chan *api.Cluster, 1), ended: make(chan ending, 1),
		resets: map[string]uint64{}, consoles: map[string]*console{}, progress: Progress{Guests: map[string]Mark{}},
	}
}

// lastWords is how long consoles are still copied after a guest has printed its status.
const lastWords = 300 * time.Millisecond

// tell notes the status that a guest has printed, and ends the attempt soon.
func (w *watcher) tell(status int) {
	if w.Work != nil && status == 0 { // success would delete the checkpoints
		w.Notice("a guest has printed %s0, but the job waits for its command and the results", exitWord)
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.told {
		time.AfterFunc(lastWords, func() { w.end(ending{}) })
	}
	w.told, w.status = true, cmp.Or(w.status, status)
}

// toldStatus returns the job's status, if a guest has printed one.
func (w *watcher) toldStatus() (status int, told bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.status, w.told
}

// end reports an ending, unless one has been reported. A status that a guest has printed replaces it.
func (w *watcher) end(e ending) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.told {
		e = ending{status: w.status}
	}
	select {
	case w.ended <- e:
		w.finished.Store(e.err == nil)
	default:
	}
}

// run watches until ctx ends. It uses a connection until a look fails.
func (w *watcher) run(ctx context.Context) {
	var failed error // the previous look
	_ = wait.Until(ctx, w.Poll, func() (bool, error) {
		conn, err := w.Dial(ctx)
		if err == nil {
			err = w.watchOn(ctx, conn, func() { failed = nil })
			_ = conn.Close() // its calls have ended
		}
		switch {
		case ctx.Err() != nil:
		case err != nil && !retryable.JobWatch.Has(err):
			w.end(ending{err: err})
		case failed == nil:
			w.Notice("cannot look at the cluster; its guests keep running: %v", err)
		}
		failed = err
		return false, nil
	})
}

func (w *watcher) inOrder() []*console {
	return slices.SortedFunc(maps.Values(w.consoles), func(a, b *console) int { return cmp.Compare(a.guest, b.guest) })
}

// forEach calls do for the consoles of all guests together, because a node may hang.
func (w *watcher) forEach(c *api.Cluster, do func(*console, *api.GuestStatus)) {
	var all sync.WaitGroup
	for _, g := range c.GetGuests() {
		if w.consoles[g.Name] == nil {
			w.consoles[g.Name] = w.newConsole(g.Name, len(c.Guests) > 1)
		}
		one := w.consoles[g.Name]
		all.Go(func() { do(one, g) })
	}
	all.Wait()
}

// writeBegunLines comes last, unless a next attempt is going to print those lines whole.
func (w *watcher) writeBegunLines() {
	for _, c := range w.inOrder() {
		c.writeBegunLine()
	}
}

// watchOn looks at the cluster until that fails, and calls answered after each look.
func (w *watcher) watchOn(ctx context.Context, conn Conn, answered func()) error {
	ctx, cancel := context.WithCancel(ctx)
	var copying sync.WaitGroup
	defer copying.Wait()
	defer cancel()
	return wait.Until(ctx, w.Poll, func() (bool, error) {
		c, err := w.describe(ctx, conn)
		if err != nil {
			return false, err
		}
		if len(c.GetGuests()) == 0 { // every specification has one
			return false, fault.New(fault.Unavailable, "the coordinator lists no guests: %s", c.GetReason())
		}
		select {
		case w.seen <- c:
		default:
		}
		var needed atomic.Int32
		w.forEach(c, func(console *console, g *api.GuestStatus) {
			if console.keepCopying(ctx, conn, g, &copying) {
				needed.Add(1)
			}
		})
		w.backlog.needed.Store(needed.Load())
		for _, g := range c.GetGuests() {
			w.noteResets(g)
		}
		e, ended := endingOf(c)
		if lost := cmp.Or(w.workLost(c), w.outputLost()); lost != nil && e.err == nil {
			e, ended = ending{err: lost}, true
		}
		if ended {
			// A guest may have printed a status just before it powered off.
			for _, g := range c.GetGuests() {
				if isLeaving(c) && w.consoles[g.Name].isCopying() { // no other stream could get the rest
					continue
				}
				if err := w.consoles[g.Name].finish(ctx, conn, g); err != nil && e.err == nil {
					return false, err
				}
			}
			w.end(e)
		}
		answered()
		return false, nil
	})
}

// describe asks for the cluster. The coordinator reads its record before it asks the nodes, so guests that it begins to
// stop in between look as if they had failed. Only a second answer is believed to show a failure.
func (w *watcher) describe(ctx context.Context, conn Conn) (*api.Cluster, error) {
	ctx, cancel := context.WithTimeout(ctx, callBudget)
	defer cancel()
	req := &api.GetClusterRequest{Name: w.cluster}
	c, err := conn.GetCluster(ctx, req)
	if e, _ := endingOf(c); e.err != nil && !isLeaving(c) {
		return conn.GetCluster(ctx, req)
	}
	return c, err
}

// noteResets warns of a guest that has rebooted under a command, whose other ranks would wait for it in silence.
func (w *watcher) noteResets(g *api.GuestStatus) {
	if w.Work == nil || g.GetState() == api.GuestState_GUEST_STATE_UNKNOWN {
		return
	}
	before, known := w.resets[g.Name]
	if w.resets[g.Name] = g.GetResets().GetCount(); known && w.resets[g.Name] > before {
		w.Notice("guest %s has rebooted; if the script had begun, it has lost its work there, and may wait for ever; "+
			"go back with fermata rollback %s --from CHECKPOINT, or submit a job with --fresh", g.Name, w.cluster)
	}
}

func isOff(g *api.GuestStatus) bool { return g.GetEnding() == api.GuestEnding_GUEST_ENDING_POWERED_OFF }

// endingOf reports whether the guests of a cluster have ended for good, and how. A node that is lost does not
// count, because the batch system decides about that.
func endingOf(c *api.Cluster) (ending, bool) {
	failed := slices.IndexFunc(c.GetGuests(), func(g *api.GuestStatus) bool {
		return !isOff(g) && (g.GetState() == api.GuestState_GUEST_STATE_DEAD || g.GetEnding() != api.GuestEnding_GUEST_ENDING_UNSPECIFIED)
	})
	r := c.GetRecovery()
	recovers := r.GetPolicy().GetMode() == "auto" && (r.GetPhase() == "" || r.GetPhase() == "pending")
	switch {
	case c.GetWaitsWith() != "":
		return ending{err: errEvicted}, c.GetState() == api.ClusterState_CLUSTER_STATE_WAITING
	case c.GetDesiredState() == api.ClusterState_CLUSTER_STATE_STOPPED:
		return ending{err: fault.New(fault.Aborted, "an operator has stopped the cluster")}, true
	case r.GetPhase() == "abandoned":
		return ending{err: fault.New(fault.Aborted, "%s; %s", r.GetFailure(), r.GetReason())}, true
	case failed >= 0 && !recovers:
		g := c.GetGuests()[failed]
		return ending{err: fault.New(fault.Aborted, "guest %s has failed: %s", g.GetName(), g.GetReason())}, true
	}
	return ending{}, !slices.ContainsFunc(c.GetGuests(), func(g *api.GuestStatus) bool { return !isOff(g) })
}
