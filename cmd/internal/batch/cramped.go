package batch

import (
	"fermata/cmd/internal/jobstate"
	"fermata/protocol/fault"
)

const (
	crampedNote = "cramped.json" // the attempts since the guests last ran whose nodes were too small for them
	maxCramped  = 5
)

// countCramped fails if the job has too often got nodes that are too small, or if it cannot count that.
func (r *runner) countCramped() error {
	n, _ := jobstate.Load[int](r.notes, crampedNote) // the first has none
	n++
	if jobstate.Save(r.notes, crampedNote, n%maxCramped) == nil && n < maxCramped {
		return nil
	}
	return fault.WithHint(
		fault.New(fault.NoSpace, "the job is not requeued again, because its nodes are too small for its guests "+
			"(attempts: %d); its checkpoints are kept", n),
		"to continue, ask for nodes as large as the first, as with sbatch --nodes, --ntasks-per-node and --mem, "+
			"and "+r.howToContinue())
}

// howToContinue ends the hint of an error that has kept the job's checkpoints.
func (r *runner) howToContinue() string {
	if r.script.Command != nil && r.script.again != nil {
		return "run this in a new job in the same directory: " + r.script.again(r.key)
	}
	return "give a new job the key " + r.key
}

// forgetNote removes a count of attempts.
func (r *runner) forgetNote(name string) {
	if root, err := r.notes.Root(false); err == nil {
		_ = root.Remove(name) // at worst, the job gives up earlier
	}
}
