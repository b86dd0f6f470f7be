package attempt_test

import (
	"context"
	"math"
	"slices"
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

// offConn shows g2 as a guest that had powered off before the checkpoint. Like a real agent, it has no console of it,
// and one before 0.4.0 does not know the guest at all.
type offConn struct {
	attempt.Conn
	older bool
}

func secondOff(older bool) func(*attempt.Config) {
	return through(func(conn attempt.Conn) attempt.Conn {
		return intercepted{Conn: offConn{conn, older}, cluster: func(c *api.Cluster) { powerOff(c.Guests[1]) }}
	})
}

func powerOff(g *api.GuestStatus) {
	g.State, g.Ending = api.GuestState_GUEST_STATE_DEAD, api.GuestEnding_GUEST_ENDING_POWERED_OFF
}

func (c offConn) Console(
	ctx context.Context, req *api.ConsoleRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	if req.GetGuest() == "g2" && (c.older || !req.GetSaved()) {
		return nil, fault.New(fault.NotFound, "no such console")
	}
	return c.Conn.Console(ctx, req, options...)
}

// offUnseen returns a job that has not read the last output of g2, and has a checkpoint.
func (d *directory) offUnseen() *job {
	d.t.Helper()
	d.deaf.Store(true)
	j := d.submit().running()
	d.await("the job notes its progress", func() bool { return d.recall().Progress != nil })
	d.print("g2", "1\ndone")
	must(d.t, j.checkpoint())
	return j
}

func (d *directory) awaitEndOfSecond() {
	d.t.Helper()
	d.await("the job notes the end of g2", func() bool { return d.recall().Progress.Guests["g2"].Whole })
}

func TestRun_PrintsTheEndOfAGuestThatHasPoweredOffOnce(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	j := d.offUnseen()
	for range 3 {
		j = d.next(j, secondOff(false)).running()
		d.awaitEndOfSecond()
		j.preempt()
	}
	d.finish(d.next(j, secondOff(false)), "", "g2: 1\ng2: done\n")
}

func TestRun_FailsIfNoCheckpointHasTheEndOfAGuestThatHasPoweredOff(t *testing.T) {
	t.Parallel()
	for name, older := range map[string]bool{"its node was lost": false, "its agent is older": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newDirectory(t)
			d.setConsoles(coordinatortest.Consoles{Older: true})
			j := d.next(d.offUnseen(), secondOff(older))
			_, err := j.wait()
			wantClass(t, err, fault.NoSpace, "guest g2 had powered off")
		})
	}
}

func TestRun_NeedsNoCheckpointWithTheEndOfAGuestThatItHasRead(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	d.setConsoles(coordinatortest.Consoles{Older: true})
	j := d.submit().running()
	d.print("g2", "done\n")
	d.await("the job copies that", func() bool { return strings.Contains(d.shown(), "done") })
	j.preempt()
	d.finish(d.next(j, secondOff(true)), "", "g2: done\n")
}

// unfollowed lets no console of g2 be followed.
type unfollowed struct{ attempt.Conn }

func (u unfollowed) Console(
	ctx context.Context, req *api.ConsoleRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	if req.GetGuest() == "g2" && req.GetFollow() {
		return nil, fault.New(fault.Unavailable, "the agent has ended")
	}
	return u.Conn.Console(ctx, req, options...)
}

func TestRun_LooksForTheEndOfAGuestThatHasPoweredOffBeforeItSucceeds(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	d.setConsoles(coordinatortest.Consoles{Older: true})
	broken := through(func(conn attempt.Conn) attempt.Conn { return unfollowed{conn} })
	j := d.next(d.offUnseen(), secondOff(false), broken).running()
	d.print("g1", "fermata-exit 0\n")
	_, err := j.wait()
	wantClass(t, err, fault.NoSpace, "guest g2 had powered off")
}

func TestRun_NeedsNoEndOfAGuestThatHasPoweredOffIfItHasNoNotes(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	d.setConsoles(coordinatortest.Consoles{Older: true})
	d.readOnly.Store(true)
	j := d.submit().running()
	must(t, j.checkpoint())
	d.finish(d.next(j, secondOff(true)), "", "")
}

func TestRun_DoesNotSucceedIfANodeHasDroppedTheEndOfAGuestThatHasPoweredOff(t *testing.T) {
	t.Parallel()
	for name, lost := range map[string]bool{"with the job": true, "alone": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d, dropped, seen := newDirectory(t), new(atomic.Uint64), new(atomic.Int32)
			dropped.Store(math.MaxUint64)
			j := d.submit(func(c *attempt.Config) { c.Patience = time.Second }, through(func(conn attempt.Conn) attempt.Conn {
				return intercepted{Conn: offLater{conn, dropped}, cluster: func(c *api.Cluster) {
					if !slices.ContainsFunc(c.Guests, func(g *api.GuestStatus) bool { return g.Ending == 0 }) {
						seen.Add(1)
					}
				}}
			})).running()
			d.print("g2", "1\n")
			d.await("the job copies that", func() bool { return d.shown() == "g2: 1\n" })
			d.deaf.Store(true)
			d.print("g2", "fermata-exit 3\n")
			for i, guest := range guests {
				d.nodes[i].EndAs(cluster, guest, "powered off", api.GuestEnding_GUEST_ENDING_POWERED_OFF)
			}
			d.await("the job sees that", func() bool { return seen.Load() > 1 })
			if d.blind.Store(lost); lost {
				d.await("the job's look hangs", d.hangs.Load)
			}
			dropped.Store(0)
			if d.deaf.Store(false); lost {
				j.warnings <- attempt.Lost
				j.want(interrupted)
				return
			}
			_, err := j.wait()
			wantClass(t, err, fault.Aborted, "guest g2 cannot be read")
		})
	}
}
