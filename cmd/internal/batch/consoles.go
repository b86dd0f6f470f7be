package batch

import (
	"os"

	"fermata/cmd/internal/attempt"
	"fermata/cmd/internal/jobstate"
	"fermata/protocol/fault"
)

// The notes of a job whose output is its consoles.
const (
	progressNote = "progress.json" // how far they have been copied
	unshownNote  = "unshown.json"  // the ID of a job that has ended, and whose output is only in its copy
)

// maxUnnoted is as much as a checkpoint has of one console.
const maxUnnoted = 4 << 20

// consoles passes the lines of consoles to the stream that the job opens once its guests run.
type consoles struct{ *runner }

func (c consoles) Write(line []byte) (int, error) { return c.streams[0].Write(line) }

// progress is the content of the progressNote.
type progress struct {
	attempt.Progress
	Copied int64 `json:"copied_bytes"` // the length of the output at that time
}

func (r *runner) noteProgress(p attempt.Progress) error {
	if err := r.streams[0].Sync(); err != nil {
		return err
	}
	return jobstate.Save(r.notes, progressNote, progress{p, r.streams[0].Len()})
}

func (r *runner) recallProgress() attempt.Earlier {
	p, err := jobstate.Load[progress](r.notes, progressNote)
	earlier := attempt.Earlier{Progress: &p.Progress, Gap: r.gaps.earlier != ""}
	switch {
	case err == nil:
		earlier.Unnoted = r.streams[0].After(p.Copied, maxUnnoted)
	case !isUnwritten(err):
		r.env.Notice("the job repeats the lines of the consoles that its checkpoint has: %v", err)
	case r.requeued && !r.keepsNotes():
		earlier.Gap = true
		r.env.Notice("no attempt has noted how far it has copied the consoles, so the job prints all that its " +
			"checkpoint has of them; earlier lines may be missing")
	default:
		earlier.Progress = nil
		r.env.Notice("no job has noted in this directory how far it has copied the consoles, " +
			"so the output goes on from the checkpoint; lines that an earlier job has not copied are left out")
	}
	return earlier
}

// keepsNotes reports whether the job could write a note when its guests began to run.
func (r *runner) keepsNotes() bool {
	_, err := jobstate.Load[string](r.notes, ownerNote)
	return err == nil
}

// hasDroppedLines reports whether a job whose output has failed cannot leave the rest to its next attempt. The guests
// keep only the output of a command.
func (r *runner) hasDroppedLines() bool { return r.script.Command == nil && !r.streams[0].HasCopy() }

// keepCopy is for a job that has ended, and whose output has failed. If it is over, its checkpoints are gone.
func (r *runner) keepCopy(over bool) {
	if over {
		r.forgetState(true)
	}
	if r.script.Command == nil && r.streams[0].HasCopy() {
		_ = jobstate.Save(r.notes, unshownNote, r.id) // the job's error names the copy
	}
}

// spareCopy keeps guests that have booted from replacing that copy.
func (r *runner) spareCopy() error {
	earlier, err := jobstate.Load[string](r.notes, unshownNote)
	_, absent := os.Stat(r.notes.Path(consoleNote))
	if isUnwritten(err) || absent != nil || r.request.Fresh || r.request.FreshOnce && earlier != r.id || r.hasRunHere() {
		return nil
	}
	return fault.WithHint(fault.New(fault.Exists, "an earlier job has ended, and its output is only in %s",
		r.notes.Path(consoleNote)), "move that file away, or discard it with --fresh")
}
