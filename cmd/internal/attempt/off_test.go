package attempt_test

import (
	"context"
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

var (
	errNoConsole  = fault.New(fault.NotFound, "no such console")
	errAgentEnded = fault.New(fault.Unavailable, "the agent has ended")
)

// refusing answers some requests for the console of g2 with an error.
type refusing struct {
	attempt.Conn
	which func(*api.ConsoleRequest) bool
	err   error
}

func refuseSecond(err error, which func(*api.ConsoleRequest) bool) func(*attempt.Config) {
	return through(func(conn attempt.Conn) attempt.Conn { return refusing{conn, which, err} })
}

func (r refusing) Console(
	ctx context.Context, req *api.ConsoleRequest, options ...grpc.CallOption,
) (grpc.ServerStreamingClient[api.ConsoleChunk], error) {
	if req.GetGuest() == "g2" && r.which(req) {
		return nil, r.err
	}
	return r.Conn.Console(ctx, req, options...)
}

// secondOff shows g2 as a guest that had powered off before the checkpoint. Like a real agent, it has no console of it,
// and one before 0.4.0 does not know the guest at all.
func secondOff(older bool) func(*attempt.Config) {
	return func(c *attempt.Config) {
		refuseSecond(errNoConsole, func(req *api.ConsoleRequest) bool { return older || !req.GetSaved() })(c)
		intercepted{cluster: func(c *api.Cluster) { powerOff(c.Guests[1]) }}.install(c)
	}
}

func powerOff(g *api.GuestStatus) {
	g.State, g.Ending = api.GuestState_GUEST_STATE_DEAD, api.GuestEnding_GUEST_ENDING_POWERED_OFF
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

func TestRun_LooksForTheEndOfAGuestThatHasPoweredOffBeforeItSucceeds(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	d.setConsoles(coordinatortest.Consoles{Older: true})
	broken := refuseSecond(errAgentEnded, (*api.ConsoleRequest).GetFollow)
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
			d, dropped, seen := newDirectory(t), new(atomic.Bool), new(atomic.Int32)
			j := d.submit(func(c *attempt.Config) { c.Patience = time.Second },
				refuseSecond(errNoConsole, func(*api.ConsoleRequest) bool { return dropped.Load() }),
				intercepted{cluster: func(c *api.Cluster) {
					if !slices.ContainsFunc(c.Guests, func(g *api.GuestStatus) bool { return g.Ending == 0 }) {
						seen.Add(1)
					}
				}}.install).running()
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
			dropped.Store(true)
			if d.hear(); lost {
				j.warnings <- attempt.Lost
				j.want(interrupted)
				return
			}
			_, err := j.wait()
			wantClass(t, err, fault.Aborted, "guest g2 cannot be read")
		})
	}
}
