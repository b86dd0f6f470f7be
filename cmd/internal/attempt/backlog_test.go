package attempt_test

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"fermata/cmd/internal/attempt"
	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// heldBack is an output that blocks at the line "held", until a channel is closed.
type heldBack struct {
	*directory
	until <-chan struct{}
}

func (h heldBack) Write(line []byte) (int, error) {
	if bytes.HasSuffix(line, []byte("held\n")) {
		<-h.until
	}
	return h.directory.Write(line)
}

// holding returns a job with such an output, once it follows the consoles of both guests.
func (d *directory) holding(until <-chan struct{}) *job {
	d.t.Helper()
	j := d.submit(func(c *attempt.Config) { c.Console = heldBack{d, until} }).running()
	for _, guest := range guests {
		d.print(guest, "ready\n")
		d.await("the job follows "+guest, func() bool { return strings.Contains(d.shown(), guest+": ready\n") })
	}
	return j
}

func counted(n int) string {
	var lines strings.Builder
	for i := range n {
		fmt.Fprintln(&lines, i+1)
	}
	return lines.String()
}

// behind returns a job whose output takes the lines of a text slowly.
func (d *directory) behind(text string, changes ...func(*attempt.Config)) *job {
	d.t.Helper()
	d.pace.Store(int64(50 * time.Millisecond))
	j := d.submit(append(changes, alone)...).running()
	d.show(text)
	return j
}

// punctual lets the first line of a console's rest arrive, however late. A job that leaves gives up a console that has
// been silent for a second, and on a busy machine a TLS handshake can take longer.
func punctual(c *attempt.Config) {
	dial := c.Dial
	c.Dial = func(ctx context.Context) (attempt.Conn, error) {
		conn, err := dial(context.WithoutCancel(ctx))
		return punctualConn{conn}, err
	}
}

type punctualConn struct{ attempt.Conn }

func (c punctualConn) Console(
	ctx context.Context, req *api.ConsoleRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	if req.GetFollow() {
		return c.Conn.Console(ctx, req, options...)
	}
	stream, err := c.Conn.Console(context.WithoutCancel(ctx), req, options...)
	chunks := 0
	return altered[api.ConsoleChunk]{stream, func(*api.ConsoleChunk) error {
		if chunks++; chunks == 1 {
			return nil
		}
		return ctx.Err()
	}}, err
}

// unsavable fails each checkpoint.
type unsavable struct {
	attempt.Conn
	class fault.Class
	then  func()
}

func failing(class fault.Class, then func()) func(*attempt.Config) {
	return through(func(conn attempt.Conn) attempt.Conn { return unsavable{conn, class, then} })
}

func (u unsavable) TakeCheckpoint(
	context.Context, *api.CheckpointRequest, ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.Event], error) {
	u.then()
	return nil, fault.New(u.class, "no checkpoint today")
}

func TestRun_CopiesItsBacklogBeforeItLeaves(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		last            string
		unsaved, runsOn bool
		answers         func(*api.Event) error
	}{
		"saved":                 {},
		"not saved":             {unsaved: true},
		"saved after its end":   {last: "fermata-exit 3\n"},
		"unsaved after its end": {last: "fermata-exit 3\n", unsaved: true},
		"saved, but running":    {runsOn: true},
		"the answer is lost":    {answers: func(*api.Event) error { return fault.New(fault.Invalid, "no answer") }},
		"stopped by the next leader": {answers: func(e *api.Event) error {
			e.GetCheckpoint().Stopped = false
			return nil
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d, want := newDirectory(t), interrupted
			changes := []func(*attempt.Config){punctual}
			if d.runsOn, d.answers = c.runsOn, c.answers; c.unsaved {
				changes = append(changes, failing(fault.Invalid, func() {}))
			}
			if c.last != "" {
				want = attempt.Result{Status: 3}
			}
			j := d.behind(counted(60)+c.last, changes...)
			j.warnings <- attempt.Terminate
			j.warnings <- attempt.Terminate // from another of the job's processes
			if j.want(want); d.shown() != counted(60) {
				t.Errorf("the output is %q", d.shown())
			}
		})
	}
}

func TestRun_CopiesTheBacklogOfGuestsThatWereReplaced(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	d.setConsoles(coordinatortest.Consoles{Older: true})
	j := d.behind(counted(60))
	must(t, j.checkpoint())
	j.rollBack("n2")
	d.finish(j, "61\n", counted(61))
}

func TestRun_LeavesABacklogForWhichItHasNoTime(t *testing.T) {
	t.Parallel()
	for name, leave := range map[string]func(*job){
		"terminated": func(j *job) {
			j.warnings <- attempt.Walltime
			j.site.await("the job is saved", func() bool { return j.said("took") })
			j.warnings <- attempt.Terminate
			j.want(attempt.Result{Outcome: attempt.Paused})
		},
		"evicted": func(j *job) {
			j.site.leave(j.nodes[0])
			j.want(attempt.Result{Outcome: attempt.Paused, Evicted: true})
			j.site.nodes = j.site.nodes[1:]
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newDirectory(t)
			j := d.behind(counted(5000))
			if leave(j); d.shown() == counted(5000) {
				t.Fatal("the job has waited")
			}
			d.finish(d.next(j, alone), "5001\n", counted(5001))
		})
	}
}

func TestRun_HurriesItsOutputOnlyWhileItHasTo(t *testing.T) {
	t.Parallel()
	d, released := newDirectory(t), make(chan struct{})
	var hurries, over atomic.Int32
	j := d.submit(alone, func(c *attempt.Config) {
		c.Console, c.Stay = heldBack{d, released}, true
		c.Hurry = func() func() {
			if hurries.Add(1) == 2 {
				close(released)
			}
			return func() { over.Add(1) }
		}
	}).running()
	d.show("1\nheld\n")
	j.warnings <- attempt.Walltime
	d.await("the job runs on", func() bool { return over.Load() == 1 })
	d.leave(j.nodes[0])
	if j.want(attempt.Result{Outcome: attempt.Paused, Evicted: true}); over.Load() != 1 {
		t.Error("the job has waited for its output again")
	}
}

func TestRun_FinishesIfItIsTerminatedWhileItCopiesGuestsThatAreOff(t *testing.T) {
	t.Parallel()
	d, seen := newDirectory(t), new(atomic.Bool)
	j := d.behind(counted(100), punctual, failing(fault.Invalid, func() {}), intercepted{cluster: func(c *api.Cluster) {
		seen.CompareAndSwap(false, c.Guests[0].GetEnding() != 0)
	}}.install)
	d.nodes[0].EndAs(cluster, "g1", "powered off", api.GuestEnding_GUEST_ENDING_POWERED_OFF)
	d.await("the job sees that", seen.Load)
	j.warnings <- attempt.Terminate
	if j.want(attempt.Result{}); d.shown() != counted(100) {
		t.Errorf("the output is %q", d.shown())
	}
}
