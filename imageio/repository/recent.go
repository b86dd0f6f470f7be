package repository

import (
	"sync"

	"fermata/imageio/object"
)

// mostRecent is how many leaves recentLeaves knows. They take 16 MiB, and describe 2 GiB.
const mostRecent = 1024

// recentLeaves knows the pages of leaves that were put into a tier, so that Patch need not read them.
//
// Concurrency: safe for use by several goroutines.
type recentLeaves struct {
	mu    sync.Mutex
	pages map[object.ID][]object.ID // guarded by mu
}

// take returns the n pages of a leaf that is about to be replaced, or nil, and forgets them.
func (r *recentLeaves) take(leaf object.ID, n int) []object.ID {
	if leaf.IsZero() {
		return make([]object.ID, n)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	pages := r.pages[leaf]
	delete(r.pages, leaf)
	return pages
}

// add notes the pages of a leaf, and owns them from then on. If necessary, it forgets a random other one.
func (r *recentLeaves) add(leaf object.ID, pages []object.ID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for other := range r.pages {
		if len(r.pages) < mostRecent {
			break
		}
		delete(r.pages, other)
	}
	r.pages[leaf] = pages
}
