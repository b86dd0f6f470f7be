package batch

import (
	"context"

	"fermata/cmd/internal/jobstate"
)

// A command to which Slurm has not told its key or the number of its attempt cannot enter the list of steps. But it may
// have saved work, which a job that goes on to a good end would lose. So it leaves a note beside the list.

const haltNote = "halt.json"

// halt describes the last attempt in which a command has had no answer.
type halt struct {
	Restarts int    `json:"restarts"` // see batchScript.claimed
	Script   string `json:"script"`   // see batchScript.process
	Requeued bool   `json:"requeued"` // which a script that traps SIGTERM outlives
}

// noteHalt writes the note. name is that of the list.
func (s batchScript) noteHalt(name string, requeued bool) error {
	if s.replaced {
		return nil
	}
	notes, err := jobstate.Open(s.dir, name+stepsSuffix)
	if err != nil {
		return err
	}
	defer func() { _ = notes.Close() }() // the note is durable by then
	return jobstate.Save(notes, haltNote, halt{Restarts: s.claimed, Script: s.process, Requeued: requeued})
}

// isHalted reports whether no further command of this attempt may begin.
func (s *steps) isHalted(ctx context.Context) (bool, error) {
	h, err := jobstate.Load[halt](s.notes, haltNote)
	if matches := err == nil && h.Restarts == s.claimed && !s.isOther(h.Script); !matches || !h.Requeued {
		return matches, nil
	}
	// An attempt that has inherited its count may share it with a later one, and under srun no process tells them apart.
	current, err := s.isCurrent(ctx)
	return !current, err
}

// lacksLast reports whether the attempt before this one has gone through the list, and then come to a further command.
func (s *steps) lacksLast() bool {
	h, err := jobstate.Load[halt](s.notes, haltNote)
	return err == nil && h.Restarts == s.restarts-1 && len(s.all) > 0 && s.all[len(s.all)-1].Attempt == h.Restarts
}
