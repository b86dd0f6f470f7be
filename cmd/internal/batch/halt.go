package batch

import (
	"fmt"

	"fermata/cmd/internal/jobstate"
	"fermata/cmd/internal/slurm"
)

// A command to which Slurm has not told its key or the number of its attempt cannot enter the list of steps. But it may
// have saved work, which a job that goes on to a good end would lose. So it halts the attempt with a note beside
// the list.

const haltedNote = "halted.json"

// attemptMark tells an attempt from the others of its job without a question to Slurm.
func attemptMark(job slurm.Job) string { return fmt.Sprint(job.Restarts, " ", job.Script().Process) }

// halt keeps the later commands of this attempt from beginning. name is that of the list.
func (s batchScript) halt(name string) error {
	if s.replaced {
		return nil
	}
	notes, err := jobstate.Open(s.dir, name+stepsSuffix)
	if err != nil {
		return err
	}
	defer func() { _ = notes.Close() }() // the note is durable by then
	return jobstate.Save(notes, haltedNote, s.mark)
}

func (s *steps) isHalted() bool {
	mark, err := jobstate.Load[string](s.notes, haltedNote)
	return err == nil && mark == s.mark
}
