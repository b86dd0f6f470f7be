package store

import "slices"

// maxCompletions bounds Completions, because the cluster's record is read for each heartbeat of its nodes.
const maxCompletions = 8

// Completion is a start, stop or restart that has succeeded.
type Completion struct {
	ID         string `json:"id"`                   // of the operation
	Checkpoint uint64 `json:"checkpoint,omitempty"` // epoch from which it has restarted the cluster; 0: none
}

// Completions are the last eight of a cluster, oldest first. They let a leader recognise a repeated request.
type Completions []Completion

// With returns a list that also has done, and that shares nothing with l.
func (l Completions) With(done Completion) Completions {
	return slices.Concat(l[max(len(l)+1-maxCompletions, 0):], Completions{done})
}

// Find returns the completion of the operation with this ID.
func (l Completions) Find(id string) (done Completion, found bool) {
	if i := slices.IndexFunc(l, func(c Completion) bool { return c.ID == id }); i >= 0 {
		return l[i], true
	}
	return Completion{}, false
}
