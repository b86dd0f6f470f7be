package rewind

import (
	"maps"
	"sync"
	"time"

	"fermata/imageio/object"
	"fermata/imageio/repository"
)

const (
	// cachedLeaves take 128 MiB.
	cachedLeaves = 64
	// leafLasts is how long a leaf stays after its last use. Experiments roll back every few seconds.
	leafLasts = 20 * time.Second
	// verifiedLasts is how long an image counts as readable after all its pages were verified.
	verifiedLasts = 10 * time.Minute
)

// Cache makes repeated rollbacks to one checkpoint fast. It keeps verified leaves, because a guest changes much the
// same parts each time, and remembers which images were verified. The zero value is empty.
//
// Concurrency: safe for use by several goroutines.
type Cache struct {
	mu       sync.Mutex
	leaves   map[object.ID]*cachedLeaf    // guarded by mu
	verified map[repository.Ref]time.Time // guarded by mu
}

type cachedLeaf struct {
	data   []byte // immutable
	expiry *time.Timer
}

// leaf returns the content of a leaf, which is as long as spare. If the Cache lacks it, read gets spare or a new
// buffer. A full Cache takes no further leaves: a rollback reads them in a circle, so each would push out one that is
// needed.
func (c *Cache) leaf(id object.ID, spare []byte, read func(into []byte) error) ([]byte, error) {
	if id.IsZero() {
		clear(spare)
		return spare, nil
	}
	c.mu.Lock()
	cached, full := c.leaves[id], len(c.leaves) >= cachedLeaves
	c.mu.Unlock()
	switch {
	case cached != nil && len(cached.data) == len(spare):
		cached.expiry.Reset(leafLasts)
		return cached.data, nil
	case cached != nil || full:
		return spare, read(spare)
	}
	data := make([]byte, len(spare))
	if err := read(data); err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leaves == nil {
		c.leaves = map[object.ID]*cachedLeaf{}
	}
	c.leaves[id] = &cachedLeaf{data, time.AfterFunc(leafLasts, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.leaves, id)
	})}
	return data, nil
}

// NoteVerified notes that all pages of an image have just been verified.
func (c *Cache) NoteVerified(ref repository.Ref) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.verified == nil {
		c.verified = map[repository.Ref]time.Time{}
	}
	maps.DeleteFunc(c.verified, func(_ repository.Ref, at time.Time) bool { return time.Since(at) > verifiedLasts })
	c.verified[ref] = time.Now()
}

// Verified reports whether NoteVerified was called for an image in the last minutes.
func (c *Cache) Verified(ref repository.Ref) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	at, ok := c.verified[ref]
	return ok && time.Since(at) < verifiedLasts
}
