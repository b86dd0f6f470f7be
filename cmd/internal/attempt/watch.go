package attempt

import (
	"bytes"
	"context"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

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

	writing sync.Mutex // serialises writes to Console
}

func newWatcher(cfg Config, cluster string) *watcher {
	return &watcher{Config: cfg, cluster: cluster, seen: make(chan *api.Cluster, 1), ended: make(chan ending, 1)}
}

// lastWords is how long consoles are still copied after the guests have ended.
const lastWords = 300 * time.Millisecond

func (w *watcher) end(ctx context.Context, e ending) {
	_ = wait.For(ctx, lastWords) // if ctx ends, nobody waits for the ending
	select {
	case w.ended <- e:
	default:
	}
}

// run watches until ctx ends. It uses a connection until a look fails.
func (w *watcher) run(ctx context.Context) {
	consoles := map[string]*console{}
	var failed error // the previous look
	_ = wait.Until(ctx, w.Poll, func() (bool, error) {
		conn, err := w.Dial(ctx)
		if err == nil {
			err = w.watchOn(ctx, conn, consoles, func() { failed = nil })
			_ = conn.Close() // its calls have ended
		}
		switch {
		case ctx.Err() != nil:
		case !passing(err):
			w.end(ctx, ending{err: err})
		case failed == nil:
			w.Notice("cannot look at the cluster; its guests keep running: %v", err)
		}
		failed = err
		return false, nil
	})
}

// watchOn looks at the cluster until that fails, and calls answered after each look.
func (w *watcher) watchOn(ctx context.Context, conn Conn, consoles map[string]*console, answered func()) error {
	ctx, cancel := context.WithCancel(ctx)
	var copying sync.WaitGroup
	defer copying.Wait()
	defer cancel()
	return wait.Until(ctx, w.Poll, func() (bool, error) {
		asking, cancel := context.WithTimeout(ctx, callBudget)
		defer cancel()
		c, err := conn.GetCluster(asking, &api.GetClusterRequest{Name: w.cluster})
		if err != nil {
			return false, err
		}
		answered()
		select {
		case w.seen <- c:
		default:
		}
		for _, g := range c.GetGuests() {
			if consoles[g.Name] == nil {
				consoles[g.Name] = &console{watcher: w, guest: g.Name, labelled: len(c.Guests) > 1}
			}
			consoles[g.Name].keepCopying(ctx, conn, g.GetEpoch(), &copying)
		}
		if e, ended := endingOf(c); ended {
			w.end(ctx, e)
		}
		return false, nil
	})
}

// endingOf reports whether the guests of a cluster have ended for good, and how. A node that is lost does not
// count, because the batch system decides about that.
func endingOf(c *api.Cluster) (ending, bool) {
	off := func(g *api.GuestStatus) bool { return g.GetEnding() == api.GuestEnding_GUEST_ENDING_POWERED_OFF }
	failed := slices.IndexFunc(c.GetGuests(), func(g *api.GuestStatus) bool {
		return !off(g) && (g.GetState() == api.GuestState_GUEST_STATE_DEAD || g.GetEnding() != api.GuestEnding_GUEST_ENDING_UNSPECIFIED)
	})
	r := c.GetRecovery()
	recovers := r.GetPolicy().GetMode() == "auto" && (r.GetPhase() == "" || r.GetPhase() == "pending")
	switch {
	case c.GetDesiredState() == api.ClusterState_CLUSTER_STATE_STOPPED:
		return ending{err: fault.New(fault.Aborted, "an operator has stopped the cluster")}, true
	case r.GetPhase() == "abandoned":
		return ending{err: fault.New(fault.Aborted, "%s; %s", r.GetFailure(), r.GetReason())}, true
	case failed >= 0 && !recovers:
		g := c.GetGuests()[failed]
		return ending{err: fault.New(fault.Aborted, "guest %s has failed: %s", g.GetName(), g.GetReason())}, true
	}
	return ending{}, !slices.ContainsFunc(c.GetGuests(), func(g *api.GuestStatus) bool { return !off(g) })
}

// console copies the console of one guest.
type console struct {
	*watcher
	guest    string
	labelled bool // lines begin with the guest's name

	stop   context.CancelFunc // ends the goroutine that copies
	done   chan struct{}      // closed when it has ended; nil before the first
	epoch  uint64             // of the guest's incarnation; the rest belongs to that goroutine while it runs
	offset uint64
	line   []byte // incomplete
}

// keepCopying makes sure that a goroutine copies the console of the incarnation that began in epoch.
func (c *console) keepCopying(ctx context.Context, conn Conn, epoch uint64, copying *sync.WaitGroup) {
	if epoch == 0 { // the guest's node has not answered
		return
	}
	if c.done != nil {
		if epoch != c.epoch {
			c.stop()
			<-c.done
		}
		select {
		case <-c.done:
		default:
			return
		}
	}
	if epoch != c.epoch {
		c.epoch, c.offset, c.line = epoch, 0, nil
	}
	ctx, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	c.stop, c.done = stop, done
	copying.Go(func() {
		defer close(done)
		defer stop()
		stream, err := conn.Console(ctx, &api.ConsoleRequest{Cluster: c.cluster, Guest: c.guest, Offset: c.offset, Follow: true})
		for err == nil { // after an error, the next look begins again
			var chunk *api.ConsoleChunk
			if chunk, err = stream.Recv(); err == nil {
				c.offset = chunk.GetOffset() + uint64(len(chunk.GetData()))
				c.add(ctx, chunk.GetData())
			}
		}
	})
}

// maxLine is the length at which a line is broken, in bytes.
const maxLine = 64 << 10

// exitLine matches the line with which a guest ends its job.
var exitLine = regexp.MustCompile(`^fermata-exit ([0-9]{1,3})$`)

func (c *console) add(ctx context.Context, data []byte) {
	for part := range bytes.Lines(data) {
		if c.line = append(c.line, part...); !bytes.HasSuffix(part, []byte("\n")) && len(c.line) < maxLine {
			return
		}
		line := bytes.TrimRight(c.line, "\r\n")
		if m := exitLine.FindSubmatch(line); m != nil {
			status, _ := strconv.Atoi(string(m[1])) // digits
			c.end(ctx, ending{status: min(status, 255)})
		} else {
			c.write(line)
		}
		c.line = c.line[:0]
	}
}

func (c *console) write(line []byte) {
	var label string
	if c.labelled {
		label = c.guest + ": "
	}
	c.writing.Lock()
	defer c.writing.Unlock()
	_, _ = c.Console.Write(slices.Concat([]byte(label), line, []byte("\n"))) // a full disk must not end the job
}
