package attempt_test

import (
	"strings"
	"testing"

	"fermata/cmd/internal/attempt"
	"fermata/coordinator/coordinatortest"
	"fermata/protocol/fault"
)

var interrupted = attempt.Result{Outcome: attempt.Paused, Interrupted: true}

func (d *directory) awaitNotedLine() {
	d.t.Helper()
	d.await("the job notes a line of g1", func() bool {
		noted := d.recall().Progress
		return noted != nil && noted.Guests["g1"].Offset > 0
	})
}

// away returns a job that has copied and noted the line "1", and then has lost its way to the console.
func (d *directory) away() *job {
	d.t.Helper()
	j := d.submit(alone).running()
	d.show("1\n")
	d.awaitNotedLine()
	d.deaf.Store(true)
	return j
}

func TestRun_PrintsWhatItsKilledPredecessorHasNotCopied(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	j := d.away()
	d.print("g1", "2\n")
	must(t, j.checkpoint())
	d.print("g1", "this work is lost\n")
	d.finish(d.next(j, alone), "3\n", "1\n2\n3\n")
}

func TestRun_RepeatsNoLineBeforeTheCheckpointThatWasCopiedButNotNoted(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	j := d.submit().running()
	d.await("the job notes its progress", func() bool { return d.recall().Progress != nil })
	d.readOnly.Store(true)
	for _, guest := range []string{"g2", "g1"} {
		d.print(guest, "step\nstep\n")
		d.await("the job copies that", func() bool { return strings.Count(d.shown(), guest) == 2 })
	}
	must(t, j.checkpoint())
	d.show("step\nlater\n")
	d.await("the job copies that", func() bool { return strings.Contains(d.shown(), "later") })
	before := d.shown()
	d.finish(d.next(j), "step\n", before+"g1: step\n")
}

func TestRun_PrintsWhatIncarnationsHavePrintedUnseen(t *testing.T) {
	t.Parallel()
	for name, killed := range map[string]bool{"in this attempt": false, "in the previous one": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newDirectory(t)
			j := d.away()
			for _, text := range []string{"2\n3", "", "3\n4\n"} {
				d.print("g1", text)
				must(t, j.checkpoint())
				j.rollBack("n2")
			}
			if killed {
				j = d.next(j, alone)
			}
			d.hear()
			d.finish(j, "5\n", "1\n2\n33\n4\n5\n")
		})
	}
}

func TestRun_LeavesTheRestToItsSuccessor(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	j := d.away()
	d.print("g1", "2\n")
	if j.preempt(); !j.mentions("prints the rest") {
		t.Error("the job has not said that its output lacks lines")
	}
	j = d.next(j, alone).running()
	d.show("3\n")
	if j.preempt(); j.mentions("prints the rest") {
		t.Error("the job has said that its output lacks lines")
	}
	d.finish(d.next(j, alone), "4\n", "1\n2\n3\n4\n")
}

func TestRun_RepeatsOnlyTheWorkThatARollbackRepeats(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	j := d.submit(alone).running()
	d.show("1\nenergy = ")
	must(t, j.checkpoint())
	d.show("-75\n")
	j.rollBack("n2")
	d.finish(j, "-76\n", "1\nenergy = -75\nenergy = -76\n")
}

func TestRun_JoinsTheLineThatALastCheckpointCuts(t *testing.T) {
	t.Parallel()
	for want, consoles := range map[string]coordinatortest.Consoles{"-76.4": {}, "-76\n.4": {Older: true}} {
		d := newDirectory(t)
		d.setConsoles(consoles)
		j := d.submit(alone).running()
		d.show("1\nenergy = -76")
		j.preempt()
		d.finish(d.next(j, alone), ".4\n", "1\nenergy = "+want+"\n")
	}
}

func TestRun_RepeatsNothingOfALineThatItHasBroken(t *testing.T) {
	t.Parallel()
	d, bar := newDirectory(t), strings.Repeat("=", 40<<10)
	j := d.submit(alone).running()
	for i := range 2 {
		d.print("g1", bar)
		d.await("the job reads that", func() bool { return d.received.Load() == int64((i+1)*len(bar)) })
	}
	d.await("the job breaks the line", func() bool { return d.shown() != "" })
	j.preempt()
	d.finish(d.next(j, alone), "100%\n", bar+bar+"\n100%\n")
}

func TestRun_RepeatsNothingIfItDoesNotKnowWhatWasCopied(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	d.readOnly.Store(true)
	j := d.submit(alone).running()
	d.show("1\n2")
	if j.preempt(); !j.said("cannot note") {
		t.Error("the job has not warned")
	}
	d.finish(d.next(j, alone), "2\n", "1\n22\n")
}

func TestRun_FailsIfItCannotNoteThatItHasLeftARest(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	d.readOnly.Store(true)
	d.deaf.Store(true)
	j := d.submit(alone).running()
	j.warnings <- attempt.Terminate
	_, err := j.wait()
	wantClass(t, err, fault.NoSpace, "the next job will not know")
}

func TestRun_FailsOnceIfTheCheckpointLacksWhatWasNotCopied(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	d.setConsoles(coordinatortest.Consoles{SavedBytes: len("fermata-exit 3\n4\n")})
	j := d.away()
	d.print("g1", "2\necho fermata-exit 3\n4\n")
	must(t, j.checkpoint())
	j = d.next(j, alone)
	_, err := j.wait()
	wantClass(t, err, fault.NoSpace, "fallen so far behind")
	d.finish(d.next(j, alone), "5\n", "1\n…fermata-exit 3\n4\n5\n")
}

func TestRun_NeedsOnlyTheEndOfWhatWasCopied(t *testing.T) {
	t.Parallel()
	d, copied := newDirectory(t), strings.Repeat("0\n", 10)+"1\n"
	d.setConsoles(coordinatortest.Consoles{SavedBytes: 5})
	j := d.submit(alone).running()
	d.show(copied)
	j.preempt()
	d.finish(d.next(j, alone), "2\n", copied+"2\n")
}

func TestRun_PrintsWhatGuestsHavePrintedThatItHasNeverSeen(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	d.blind.Store(true)
	j := d.submit(alone).running()
	d.print("g1", "1\n")
	j.preempt()
	d.finish(d.next(j, alone), "2\n", "1\n2\n")
}

func TestRun_LacksNothingIfTheCheckpointBeginsWithTheNextLine(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	d.setConsoles(coordinatortest.Consoles{SavedBytes: len("fermata-exit 3\n")})
	j := d.away()
	d.print("g1", "fermata-exit 3\n")
	must(t, j.checkpoint())
	d.next(j, alone).want(attempt.Result{Status: 3})
}

func TestRun_FailsIfAnOlderAgentDropsTheRest(t *testing.T) {
	t.Parallel()
	for name, older := range map[string][3]bool{
		"that saves the guest": {true, false, false}, "that restores it": {false, true, true},
		"and the next attempt cannot look": {true, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newDirectory(t)
			d.setConsoles(coordinatortest.Consoles{Older: older[0]})
			j := d.away()
			d.print("g1", "2\n")
			j.preempt()
			d.setConsoles(coordinatortest.Consoles{Older: older[1]})
			if older[1] != older[2] {
				j = d.submit(alone).running()
				d.setConsoles(coordinatortest.Consoles{})
				j.preempt()
			}
			_, err := d.next(j, alone).wait()
			wantClass(t, err, fault.NoSpace, "agents before 0.4.0")
		})
	}
}

func TestRun_RepeatsNothingThatASlowOutputHasGotSinceTheNote(t *testing.T) {
	t.Parallel()
	d := newDirectory(t)
	j := d.behind(counted(20))
	d.awaitNotedLine()
	d.readOnly.Store(true)
	d.await("the job copies the rest", func() bool { return d.shown() == counted(20) })
	must(t, j.checkpoint())
	d.finish(d.next(j, alone), "", counted(20))
}
