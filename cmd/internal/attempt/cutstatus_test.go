package attempt_test

import (
	"sync/atomic"
	"testing"
	"time"

	"fermata/cmd/internal/attempt"
	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

func TestRun_FindsAStatusThatACheckpointHasCut(t *testing.T) {
	t.Parallel()
	for before, after := range map[string]string{
		"f": "ermata-exit 17\n", "fermata-exit 1": "7\n", "fermata-exit 17": "\r\n",
		"fermata-e[    1.000000] a message\n": "xit 17\n",
	} {
		t.Run(before, func(t *testing.T) {
			t.Parallel()
			d := newDirectory(t)
			j := d.submit(alone).running()
			d.show("ready\n" + before)
			j.preempt()
			j = d.next(j, alone).running()
			d.print("g1", after)
			j.want(attempt.Result{Status: 17})
		})
	}
}

func TestRun_EndsTheLastLineOfAFailedGuestOnlyIfItIsAStatus(t *testing.T) {
	t.Parallel()
	for before, after := range map[string]string{"ferm": "ata-exit 3\n", "fermata-exit 3": ""} {
		d := newDirectory(t)
		j := d.submit(alone, intercepted{cluster: func(c *api.Cluster) { c.Recovery = nil }}.install).running()
		d.show("ready\n" + before)
		must(t, j.checkpoint())
		if d.nodes[0].EndAs(cluster, "g1", "panic", api.GuestEnding_GUEST_ENDING_PANICKED); after != "" {
			_, err := j.wait()
			wantClass(t, err, fault.Aborted, "has failed")
			j = d.next(j, alone).running()
			d.print("g1", after+"fermata-exit 0\n")
		}
		j.want(attempt.Result{Status: 3})
	}
}

func TestRun_FindsAStatusFromBeforeItsCheckpoint(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	j := d.away()
	d.print("g1", "2\nfermata-exit 3\n")
	must(t, j.checkpoint())
	for range 2 { // the second time, that line has been copied
		j = d.next(j, alone)
		if j.want(attempt.Result{Status: 3}); d.shown() != "1\n2\n" {
			t.Errorf("the output is %q", d.shown())
		}
	}
}

func TestRun_FailsIfAnOlderAgentCutsTheLineWithTheStatus(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	d.setConsoles(coordinatortest.Consoles{Older: true})
	j := d.submit(alone).running()
	d.show("ready\nfermata-exit ")
	j.preempt()
	_, err := d.next(j, alone).wait()
	wantClass(t, err, fault.NoSpace, "has cut the line with the status")
}

func TestRun_AcceptsAStatusWhileGuestsAreStillPrintingIt(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	j := d.submit().running()
	d.print("g2", "fermata-ex")
	d.print("g1", "fermata-exit 0\nfermata-ex")
	j.want(attempt.Result{})
}

// slowToTell returns a job that learns only after its last checkpoint that g1 has printed status 0 before it.
func (d *directory) slowToTell(second string) *job {
	d.t.Helper()
	saved := make(chan struct{})
	d.answers = func(*api.Event) error {
		close(saved)
		return nil
	}
	j := d.holding(saved)
	d.print("g1", "held\nfermata-exit 0\n")
	d.print("g2", second)
	j.warnings <- attempt.Terminate
	return j
}

func TestRun_SucceedsIfItsLastCheckpointFollowsStatusZero(t *testing.T) {
	t.Parallel()
	newDirectory(t).slowToTell("2\n").want(attempt.Result{})
}

func TestRun_PausesIfACheckpointCutsAStatusAfterAnotherGuestHasSucceeded(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	j := d.slowToTell("fermata-exit 3")
	j.want(interrupted)
	d.next(j).want(attempt.Result{Status: 3})
}

func TestRun_LeavesLinesOpenIfItFailsAfterStatusZero(t *testing.T) {
	t.Parallel()
	d, broken := newDirectory(t), new(atomic.Bool)
	j := d.submit(refuseSecond(errAgentEnded, func(*api.ConsoleRequest) bool { return broken.Load() }),
		func(c *attempt.Config) { c.Patience = time.Second }).running()
	d.print("g2", "ready\nferm")
	d.await("the job reads that", func() bool { return d.received.Load() == int64(len("ready\nferm")) })
	must(t, j.checkpoint())
	broken.Store(true)
	d.print("g1", "fermata-exit 0\n")
	_, err := j.wait()
	wantClass(t, err, fault.Aborted, "guest g2 cannot be read")
	j = d.next(j).running()
	d.print("g2", "ata-exit 3\n")
	d.print("g1", "fermata-exit 0\n")
	j.want(attempt.Result{Status: 3})
}

func TestRun_SaysWhoseStatusCountsAndWhoseDoesNot(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	j := d.submit().running()
	d.show("+ echo fermata-exit 5\n")
	d.show("100%fermata-exit 6\n")
	d.print("g2", "fermata-exit 7\n")
	j.want(attempt.Result{Status: 7})
	for notice, want := range map[string]bool{
		"fermata-exit 5": false, "guest g1 has printed fermata-exit 6 after other text": true,
		"guest g2 has printed fermata-exit 7": true,
	} {
		if j.mentions(notice) != want {
			t.Errorf("%q is among the notices: %t", notice, !want)
		}
	}
}
