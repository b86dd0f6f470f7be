package rewind

import (
	"context"
	"maps"
	"sync"
	"time"

	"fermata/imageio/object"
	"fermata/imageio/repository"
)

const (
	// A Cache holds at most guestBytes for each guest of the rollback that adds to it, and never more than mostBytes.
	guestBytes = 128 << 20
	mostBytes  = 1 << 30
	// leafLasts is how long a leaf stays after its last use. A trial with a test suite takes a minute or two.
	leafLasts = 3 * time.Minute
	// verifiedLasts is how long an image counts as readable after all its pages were verified.
	verifiedLasts = 10 * time.Minute
)

// Cache makes repeated rollbacks to one checkpoint fast. It keeps verified leaves, because a guest changes much the
// same parts each time, and small objects. It remembers which images were verified. The zero value is empty.
//
// Concurrency: safe for use by several goroutines.
type Cache struct {
	mu       sync.Mutex
	leaves   map[object.ID]*cachedLeaf    // guarded by mu
	bytes    int                          // of leaves; guarded by mu
	verified map[repository.Ref]time.Time // guarded by mu
}

type cachedLeaf struct {
	data   []byte // immutable
	expiry *time.Timer
}

// get returns the size bytes with an ID, or nil.
func (c *Cache) get(id object.ID, size int64) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	cached := c.leaves[id]
	if cached == nil || int64(len(cached.data)) != size {
		return nil
	}
	cached.expiry.Reset(leafLasts)
	return cached.data
}

// takes reports whether the Cache has room in a rollback of so many guests. A full Cache takes nothing more: a rollback
// reads its leaves in a circle, so each would push out one that is needed.
func (c *Cache) takes(size int64, guests int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return int64(c.bytes)+size <= int64(min(max(guests, 1)*guestBytes, mostBytes))
}

// put adds data that nobody will change.
func (c *Cache) put(id object.ID, data []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leaves[id] != nil {
		return
	}
	if c.leaves == nil {
		c.leaves = map[object.ID]*cachedLeaf{}
	}
	cached := &cachedLeaf{data: data}
	cached.expiry = time.AfterFunc(leafLasts, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.leaves[id] == cached { // get may have reset the timer as it expired
			delete(c.leaves, id)
			c.bytes -= len(data)
		}
	})
	c.leaves[id], c.bytes = cached, c.bytes+len(data)
}

// zeros is never written, so it takes no memory.
var zeros buffer

// leaf returns the content of a leaf, which is as long as spare. If the Cache lacks it, read gets spare or a new
// buffer.
func (s Source) leaf(id object.ID, spare []byte, read func(into []byte) error) ([]byte, error) {
	if id.IsZero() {
		return zeros[:len(spare)], nil
	}
	size := int64(len(spare))
	if data := s.Cache.get(id, size); data != nil {
		return data, nil
	}
	if !s.Cache.takes(size, s.Guests) {
		return spare, read(spare)
	}
	data := make([]byte, size)
	if err := read(data); err != nil {
		return nil, err
	}
	s.Cache.put(id, data)
	return data, nil
}

// ReadBytes is repository.Reader.ReadBytes through the Cache. The caller must not change the result.
func (s Source) ReadBytes(ctx context.Context, ref repository.Ref, most int64) ([]byte, error) {
	if data := s.Cache.get(ref.ID, ref.Size); data != nil && ref.Size <= most {
		return data, nil
	}
	data, err := s.Reader.ReadBytes(ctx, ref, most)
	if err == nil && s.Cache.takes(ref.Size, s.Guests) {
		s.Cache.put(ref.ID, data)
	}
	return data, err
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
