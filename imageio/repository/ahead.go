package repository

import (
	"sync"

	"fermata/imageio/object"
)

// Ahead holds leaves that were stored before the image that may contain them; see PutOptions.Ahead. They need not be
// from the same instant. The zero value is empty.
//
// Concurrency: safe for use by several goroutines.
type Ahead struct {
	mu     sync.Mutex
	r      *Repository  // guarded by mu
	leaves map[int]leaf // guarded by mu
}

// Add adds the leaves of an image that was put with Fingerprint, by a Writer that has finished.
func (a *Ahead) Add(img *Image) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.r == nil || !a.r.Owns(img) {
		a.r, a.leaves = img.r, map[int]leaf{}
	}
	for b, branch := range img.branches {
		for n, l := range branch {
			if l.print != 0 {
				a.leaves[b*object.Fanout+n] = l
			}
		}
	}
}

// leaf returns leaf i if a Writer of r can use it, and otherwise the zero value. a may be nil.
func (a *Ahead) leaf(r *Repository, i int) leaf {
	if a == nil {
		return leaf{}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.r == nil || a.r.index != r.index {
		return leaf{}
	}
	return a.leaves[i]
}
