package attempt_test

import (
	"math"
	"sync/atomic"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// saved takes a checkpoint, and returns its ID.
func (j *job) saved() string {
	j.site.t.Helper()
	id, err := j.takeCheckpoint()
	must(j.site.t, err)
	return id
}

func (j *job) rollTo(checkpoint string) {
	j.site.t.Helper()
	j.restart(&api.RestartRequest{From: checkpoint})
}

// leaveBehind returns a job that has missed a text, and a checkpoint after that text. The job has been rolled back to
// before it, and has copied the line "again".
func (d *directory) leaveBehind(text string) (_ *job, checkpoint string) {
	d.t.Helper()
	j := d.away()
	earlier := j.saved()
	d.print("g1", text)
	checkpoint = j.saved()
	j.rollTo(earlier)
	d.hear()
	d.show("again\n")
	return j, checkpoint
}

func TestRun_PrintsWhatItHasMissedOfACheckpointThatItHadLeftBehind(t *testing.T) {
	t.Parallel()
	for name, requeued := range map[string]bool{"in this attempt": false, "in the previous one": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newDirectory(t)
			j, later := d.leaveBehind("2\nenergy = ")
			if requeued {
				j.preempt()
				j = d.next(j, alone).running()
			}
			j.rollTo(later)
			d.show("-75\n")
			j.rollTo(later)
			d.finish(j, "-76\n", "1\nagain\n2\nenergy = -75\nenergy = -76\n")
		})
	}
}

func TestRun_FailsIfACheckpointThatItHadLeftBehindLacksWhatWasNotCopied(t *testing.T) {
	t.Parallel()
	for _, end := range []string{"3\n4\n", "3 4 "} {
		d := newDirectory(t)
		d.setConsoles(coordinatortest.Consoles{SavedBytes: len(end)})
		j, later := d.leaveBehind("2\n" + end)
		j.rollTo(later)
		_, err := j.wait()
		wantClass(t, err, fault.NoSpace, "fallen so far behind")
	}
}

func TestRun_LacksNothingIfACheckpointBeginsInALineThatALaterIncarnationHasEnded(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	j := d.submit(alone).running()
	d.show("1\nenergy = ")
	j.rollTo(j.saved())
	d.print("g1", "-75\n")
	d.show("2\n")
	d.setConsoles(coordinatortest.Consoles{SavedBytes: len("= -75\n2\n")})
	j.preempt()
	d.finish(d.next(j, alone), "3\n", "1\nenergy = -75\n2\n3\n")
}

func TestRun_FailsIfACheckpointThatItHadLeftBehindLacksTheEndOfAGuest(t *testing.T) {
	t.Parallel()
	d, after, seen := newDirectory(t), new(atomic.Uint64), new(atomic.Uint64)
	after.Store(math.MaxUint64)
	d.deaf.Store(true)
	j := d.submit(refuseSecond(errNoConsole, func(req *api.ConsoleRequest) bool { return req.GetEpoch() > after.Load() }),
		intercepted{cluster: func(c *api.Cluster) {
			if seen.Store(c.Guests[1].Epoch); c.Guests[1].Epoch > after.Load() {
				powerOff(c.Guests[1])
			}
		}}.install).running()
	earlier := j.saved()
	d.print("g2", "done\n")
	later := j.saved()
	j.rollTo(earlier)
	d.hear()
	d.print("g2", "again\n")
	d.await("the job copies that", func() bool { return d.shown() == "g2: again\n" })
	after.Store(seen.Load())
	j.rollTo(later)
	d.print("g1", "fermata-exit 0\n")
	_, err := j.wait()
	wantClass(t, err, fault.NoSpace, "guest g2 had powered off")
}
