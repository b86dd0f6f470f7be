package batch

import (
	"fermata/cmd/internal/jobstate"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// gapNote says why the consoles of an attempt may lack output. Its checkpoints may be newer than the missing lines, so
// no attempt that continues them ends with status 0.
const gapNote = "gap.json"

// gaps is what an attempt knows of missing output.
type gaps struct {
	earlier string // the note that it has found when it continued a checkpoint
	unnoted error  // its own gap, if the note could not be written
}

// noteGap writes the note at once, because the attempt may be killed.
func (r *runner) noteGap(gap error) {
	if jobstate.Save(r.notes, gapNote, gap.Error()) != nil {
		r.gaps.unnoted = gap
	}
}

// noteGapAgain is for when the guests have freed their space, which the note may have lacked.
func (r *runner) noteGapAgain() {
	if r.gaps.unnoted == nil {
		return
	}
	if err := jobstate.Save(r.notes, gapNote, r.gaps.unnoted.Error()); err != nil {
		r.env.Notice("a job that continues this one will not know that output may be missing: %v", err)
	}
}

// recallGap is called when the guests run.
func (r *runner) recallGap(restarted bool) {
	if !restarted {
		r.forgetNote(gapNote)
	} else if r.gaps.earlier = r.readGap(); r.gaps.earlier != "" {
		r.env.Notice("the work goes on, but cannot end with status 0, because in an earlier attempt %s", r.gaps.earlier)
		r.env.Notice("if a line with fermata-exit was lost, this job waits for it in vain; %s", anew)
	}
}

// statusAfterGap returns the status of a job whose guests have ended with 0.
func (r *runner) statusAfterGap() int {
	if r.gaps.earlier == "" {
		return 0
	}
	r.env.Notice("the guests have finished, but check their output, because in an earlier attempt %s", r.gaps.earlier)
	return fault.NoSpace.ExitCode()
}

// readGap returns the note, or "" if there is none.
func (r *runner) readGap() string {
	if r.script.Command != nil {
		return ""
	}
	gap, err := jobstate.Load[string](r.notes, gapNote)
	if isUnwritten(err) {
		return ""
	} else if err != nil {
		gap = "output may have been lost: " + err.Error()
	}
	return text.Shown(gap)
}
