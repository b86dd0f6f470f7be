package attempt_test

import (
	"context"
	"encoding/json"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/remote"
	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

var alone = specified("guests: [{name: g1}]")

// directory is where the attempts of a job leave their output and their notes. It also stands between them and the
// coordinator.
type directory struct {
	*site
	deaf     atomic.Bool  // no console can be opened
	blind    atomic.Bool  // the watcher's looks hang
	hangs    atomic.Bool  // one does
	unheard  atomic.Bool  // no look is answered
	pace     atomic.Int64 // of the output, in nanoseconds for each line
	readOnly atomic.Bool
	received atomic.Int64           // bytes of consoles
	broken   atomic.Int32           // streams that deaf has ended
	cures    atomic.Int32           // calls of hear
	runsOn   bool                   // a last checkpoint does not stop the guests
	answers  func(*api.Event) error // if set, it alters the result of each checkpoint

	mu       sync.Mutex
	output   string // guarded by mu
	progress []byte // guarded by mu
	noted    int    // so much of the output; guarded by mu
	gap      bool   // guarded by mu
}

// newDirectory returns one at a site whose guests print nothing by themselves.
func newDirectory(t *testing.T) *directory {
	d := &directory{site: newSite(t)}
	d.setConsoles(coordinatortest.Consoles{})
	return d
}

func (d *directory) setConsoles(c coordinatortest.Consoles) {
	c.Silent = true
	for _, n := range d.nodes {
		n.SetConsoles(c)
	}
}

// submit begins an attempt on two nodes.
func (d *directory) submit(changes ...func(*attempt.Config)) *job {
	own := func(c *attempt.Config) {
		c.Console, c.Recall, c.Note, c.Missed = d, d.recall, d.note, d.missed
		through(func(conn attempt.Conn) attempt.Conn { return directoryConn{conn, d} })(c)
	}
	return d.admit(uid, "1", d.nodes[:2]...).script(append([]func(*attempt.Config){own}, changes...)...)
}

// next begins the attempt after j, which has ended or is killed. Nothing hinders it.
func (d *directory) next(j *job, changes ...func(*attempt.Config)) *job {
	readOnly := d.readOnly.Swap(true)
	j.kill()
	j.epilog(j.nodes...)
	d.readOnly.Store(readOnly)
	d.pace.Store(0)
	for _, hindrance := range []*atomic.Bool{&d.deaf, &d.blind, &d.hangs, &d.unheard} {
		hindrance.Store(false)
	}
	return d.submit(changes...)
}

// hear ends deaf for new streams. One that is open still breaks, because what it was to miss may be on its way.
func (d *directory) hear() {
	d.cures.Add(1)
	d.deaf.Store(false)
}

func (d *directory) Write(line []byte) (int, error) {
	_ = wait.For(context.Background(), time.Duration(d.pace.Load()))
	d.mu.Lock()
	defer d.mu.Unlock()
	d.output += string(line)
	return len(line), nil
}

func (d *directory) note(p attempt.Progress) (err error) {
	if d.readOnly.Load() {
		return fault.New(fault.Denied, "the directory is read-only")
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.noted = len(d.output)
	d.progress, err = json.Marshal(p)
	return err
}

func (d *directory) recall() (earlier attempt.Earlier) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if earlier.Gap = d.gap; d.progress != nil {
		earlier.Unnoted = d.output[d.noted:]
		if err := json.Unmarshal(d.progress, &earlier.Progress); err != nil {
			d.t.Error(err)
		}
	}
	return earlier
}

func (d *directory) missed(error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.gap = true
}

func (d *directory) shown() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.output
}

// print lets a guest print a text.
func (d *directory) print(guest, text string) {
	for _, n := range d.nodes {
		for _, g := range n.Running(cluster) {
			if g == guest {
				n.Print(cluster, g, text)
			}
		}
	}
}

// show is print for g1, but returns when the first line is in the output.
func (d *directory) show(text string) {
	d.t.Helper()
	line, _, _ := strings.Cut(text, "\n")
	d.print("g1", text)
	d.await("the job copies "+line, func() bool { return strings.Contains(d.shown(), line+"\n") })
}

// finish lets g1 print a text and status 0, and checks the output of all attempts.
func (d *directory) finish(j *job, text, want string) {
	d.t.Helper()
	j.running()
	d.print("g1", text+"fermata-exit 0\n")
	if j.want(attempt.Result{}); d.shown() != want {
		d.t.Errorf("the output is %.300q, want %.300q", d.shown(), want)
	}
}

func (j *job) want(want attempt.Result) {
	j.site.t.Helper()
	if result, err := j.wait(); err != nil || result != want {
		j.site.t.Fatalf("the attempt has ended with %+v and %v, want %+v", result, err, want)
	}
}

// rollBack restarts the job's guests, with g1 on a node.
func (j *job) rollBack(node string) {
	j.site.t.Helper()
	j.restart(&api.RestartRequest{On: map[string]string{"g1": node}})
}

func (j *job) restart(req *api.RestartRequest) {
	j.site.t.Helper()
	req.Cluster, req.Rollback = cluster, true
	must(j.site.t, j.call(func(ctx context.Context, c api.OperatorClient) error {
		_, err := remote.Request(c.Restart, req).Await(ctx, nil)
		return err
	}))
}

type directoryConn struct {
	attempt.Conn
	*directory
}

func (c directoryConn) Console(
	ctx context.Context, req *api.ConsoleRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	cures := c.cures.Load()
	if c.deaf.Load() {
		return nil, fault.New(fault.Unavailable, "the agent has ended")
	}
	stream, err := c.Conn.Console(ctx, req, options...)
	return altered[api.ConsoleChunk]{stream, func(chunk *api.ConsoleChunk) error {
		if c.received.Add(int64(len(chunk.GetData()))); c.deaf.Load() || c.cures.Load() != cures {
			c.broken.Add(1)
			return fault.New(fault.Unavailable, "the agent has ended")
		}
		return ctx.Err()
	}}, err
}

func (c directoryConn) GetCluster(
	ctx context.Context, req *api.GetClusterRequest, options ...grpc.CallOption,
) (*api.Cluster, error) {
	if c.unheard.Load() {
		return nil, fault.New(fault.Unavailable, "no coordinator leads")
	}
	if c.blind.Load() && !req.GetSkipNodes() {
		c.hangs.Store(true)
		<-ctx.Done()
	}
	return c.Conn.GetCluster(ctx, req, options...)
}

func (c directoryConn) TakeCheckpoint(
	ctx context.Context, req *api.CheckpointRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.Event], error) {
	req.ThenStop = req.ThenStop && !c.runsOn
	events, err := c.Conn.TakeCheckpoint(ctx, req, options...)
	return altered[api.Event]{events, func(e *api.Event) error {
		if e.GetCheckpoint() == nil || c.answers == nil {
			return nil
		}
		return c.answers(e)
	}}, err
}

// altered lets alter change or refuse each message of a stream.
type altered[T any] struct {
	grpc.ServerStreamingClient[T]
	alter func(*T) error
}

func (a altered[T]) Recv() (*T, error) {
	message, err := a.ServerStreamingClient.Recv()
	if err == nil {
		err = a.alter(message)
	}
	return message, err
}
