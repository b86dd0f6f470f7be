package batch

import (
	"errors"
	"io"
	"io/fs"
	"sync/atomic"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/results/rerun"
	"fermata/cmd/internal/transcript"
)

const anew = "to begin anew, submit a job with --fresh"

// The notes of this package. A job writes none before it has its cluster, because another job with its key may run.
const (
	allocationNote = "allocation.json"
	bootedNote     = "containers.json"
	privateNote    = "private.json" // see place
	ownerNote      = "job.json"     // the ID of the last job whose guests have run; earlier releases have none
)

// The streams of a job's output.
const (
	stdoutNote  = "stdout"
	stderrNote  = "stderr"
	consoleNote = "console"
)

// isUnwritten reports whether an error in reading a note means that there is none. A job that may not read its notes
// could not write any either.
func isUnwritten(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)
}

// inherits reports whether the notes may describe the guests that this attempt will get.
func (r *runner) inherits() bool {
	owner, err := jobstate.Load[string](r.notes, ownerNote)
	return !r.request.Fresh && (!r.request.FreshOnce || err != nil || owner == r.id)
}

// firstAllocation returns the allocation of the attempt that has booted the guests. A later one may get larger
// nodes, but the machines in a checkpoint cannot change.
func (r *runner) firstAllocation() allocation.Job {
	first, err := jobstate.Load[allocation.Job](r.notes, allocationNote)
	if now := r.allocation(); err != nil || !r.inherits() {
		first = now
	} else if !first.Equal(now) {
		r.env.Notice("the guests keep the size and number of their first attempt; %s", anew)
	}
	r.sized = &first
	return first
}

// hasRunHere reports whether the notes are those of an earlier attempt of this job.
func (r *runner) hasRunHere() bool {
	owner, _ := jobstate.Load[string](r.notes, ownerNote) // without one, it is better to repeat output than to hide it
	return r.requeued && owner == r.id
}

// takeNotes is called when the guests run. From then on, the notes are this job's.
func (r *runner) takeNotes(restarted bool) {
	if !restarted { // the guests see all that the batch script has written
		r.script.Rerun = rerun.Period{}
	}
	if !restarted && !r.hasRunHere() {
		r.forget()
	}
	r.notePlace(restarted)
	err := jobstate.Save(r.notes, ownerNote, r.id)
	if r.sized == nil { // the transcripts report what matters
		return
	}
	if err == nil {
		err = jobstate.Save(r.notes, allocationNote, *r.sized)
	}
	if err != nil {
		r.env.Notice("cannot note the size of the guests, so later attempts need an equal allocation: %v", err)
	}
}

// forgetState removes the notes of a job that has ended. If it has failed, another job with its key may continue from
// its checkpoints.
func (r *runner) forgetState(succeeded bool) {
	var keep []string
	if !succeeded {
		keep = append(r.script.Journals(), gapNote, progressNote)
		if r.key != r.id {
			keep = append(keep, allocationNote, bootedNote, privateNote)
		} else if r.own.keyGiven {
			keep = append(keep, bootedNote, privateNote)
		}
	}
	for _, t := range r.streams {
		if t.Unsure() {
			keep = append(keep, t.Name)
		}
	}
	r.forget(keep...)
}

func (r *runner) forget(keep ...string) {
	if err := r.notes.Forget(keep...); err != nil {
		r.env.Notice("remove the notes of the job: %v", err)
	}
}

// destinations are the standard output and the standard error of a job.
type destinations struct {
	out, err transcript.Destination
	hurry    *atomic.Int32 // counts the reasons for which the job must not wait for their readers
}

func (d destinations) beginHurry() (over func()) {
	d.hurry.Add(1)
	return func() { d.hurry.Add(-1) }
}

// destinationsOf takes a pipe for the job's log if it leads to a launcher. Any other is the script's own.
func destinationsOf(stdout, stderr io.Writer, launched bool) destinations {
	d := destinations{hurry: new(atomic.Int32)}
	if d.out, d.err = transcript.To(stdout).Hurried(d.hurry), transcript.To(stderr).Hurried(d.hurry); d.out.Same(d.err) {
		d.err = d.out
	}
	d.out.Log, d.err.Log = launched, launched
	return d
}

// openStreams continues the job's output. For a command, that is its two streams, and otherwise the consoles.
func (r *runner) openStreams(notes *jobstate.Dir, prefix string) {
	job := r.id
	if r.local { // its runs have no logs of their own, so any file is to hold the whole output
		job = r.key
	}
	open := func(name string, to transcript.Destination) *transcript.Transcript {
		return transcript.Open(transcript.Config{
			Notes: notes, Name: prefix + name, To: to, Job: job, Requeued: r.requeued, Notice: r.env.Notice,
		})
	}
	if r.script.Command == nil {
		r.streams = append(r.streams, open(consoleNote, r.to.out))
		return
	}
	r.script.Stdout, r.script.Stderr = open(stdoutNote, r.to.out), open(stderrNote, r.to.err)
	r.streams = append(r.streams, r.script.Stdout, r.script.Stderr)
}

// closeStreams fails if the job's output is incomplete. It may be repeated.
func (r *runner) closeStreams() (err error) {
	for _, t := range r.streams {
		if failure := t.Close(); err == nil {
			err = failure
		}
	}
	return err
}
