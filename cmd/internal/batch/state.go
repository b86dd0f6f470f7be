package batch

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"fermata/coordinator/spec"
)

const anew = "to begin anew, submit a job with --fresh"

// stateDir returns the directory, below the current one, in which the attempts of a job leave notes for each other.
// It exists only if there are any.
func (r *runner) stateDir() string { return ".fermata-" + r.request.Key }

func (r *runner) allocationFile() string { return filepath.Join(r.stateDir(), "allocation.json") }

// firstAllocation returns the allocation of the attempt that has booted the guests. A later one may get larger
// nodes, but the machines in a checkpoint cannot change.
func (r *runner) firstAllocation() spec.Allocation {
	var first spec.Allocation
	data, err := os.ReadFile(r.allocationFile())
	if err == nil && !r.request.Fresh && json.Unmarshal(data, &first) == nil {
		if first != r.allocation {
			r.env.Notice("the guests keep the size and number of their first attempt; %s", anew)
		}
		return first
	}
	r.sized = errors.Is(err, fs.ErrNotExist)
	data, err = json.Marshal(r.allocation)
	if err == nil {
		err = errors.Join(os.MkdirAll(r.stateDir(), 0o700), os.WriteFile(r.allocationFile(), data, 0o600))
	}
	if err != nil {
		r.env.Notice("cannot note the size of the guests, so later attempts need an equal allocation: %v", err)
	}
	return r.allocation
}

// forgetSize removes the note of firstAllocation if this attempt has made it, but will boot no guests.
func (r *runner) forgetSize() {
	if r.sized {
		_, _ = os.Remove(r.allocationFile()), os.Remove(r.stateDir()) // the directory only if it is empty
	}
}

// forgetState removes the notes of a job that has ended. If it has failed, another job with its key may continue from
// its checkpoints.
func (r *runner) forgetState(succeeded bool) {
	if r.script.StateDir != "" {
		if err := r.script.Forget(); err != nil {
			r.env.Notice("%v", err)
		}
	}
	if succeeded || r.key == r.id {
		_, _ = os.Remove(r.allocationFile()), os.Remove(r.bootedFile()) // most jobs have none
	}
	if succeeded && r.script.StateDir != "" {
		_ = r.script.ForgetResults() // a job that begins anew forgets them, too
	}
	_ = os.Remove(r.stateDir()) // only if it is empty
}
