package admission

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"sync/atomic"

	"fermata/protocol/api"
)

// Roster remembers the attempts of a node, because the coordinator stops the guests of one that is no longer reported.
// The zero value is ready for use.
//
// Concurrency: safe for use by several goroutines.
type Roster struct{ last atomic.Pointer[[]*api.Job] }

// Attempts is like Dir.Attempts, but a job that cannot be read keeps the attempt that it had.
func (r *Roster) Attempts(d Dir) []*api.Job {
	var before, now []*api.Job
	if last := r.last.Load(); last != nil {
		before = *last
	}
	entries, err := os.ReadDir(string(d))
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a node without jobs has no such directory
		return before
	}
	for _, e := range entries {
		var attempt *api.Job
		j, err := d.Find(e.Name())
		if err == nil {
			attempt, _, err = j.Attempt()
		}
		i := slices.IndexFunc(before, func(a *api.Job) bool { return a.GetId() == e.Name() })
		if err != nil && !errors.Is(err, fs.ErrNotExist) && i >= 0 {
			attempt = before[i]
		}
		if attempt != nil {
			now = append(now, attempt)
		}
	}
	r.last.Store(&now)
	return now
}
