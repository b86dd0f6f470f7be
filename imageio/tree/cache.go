package tree

import (
	"context"
	"slices"
	"sync"

	"golang.org/x/sync/semaphore"
)

// cache keeps the values that were used last. It searches them one by one, so it suits up to a
// few hundred values.
//
// Concurrency: safe for use by several goroutines.
type cache[K comparable, V any] struct {
	limit   int     // number of values; immutable
	recycle func(V) // gets the values that have left the cache and that nobody has borrowed; may be nil; immutable

	mu    sync.Mutex
	slots []*slot[K, V] // guarded by mu; the one that was used last comes first
}

type slot[K comparable, V any] struct {
	key   K
	lock  *semaphore.Weighted // weight 1; guards value
	value *V                  // nil until it is loaded
	users int                 // guarded by cache.mu; the cache itself is one while it has the slot
}

// get returns the value of key, which the caller must not change. If there is none, get calls
// load, and others who ask for that key wait. If load fails, the next of them tries again.
//
// Preconditions: recycle is nil.
func (c *cache[K, V]) get(ctx context.Context, key K, load func() (V, error)) (V, error) {
	value, done, err := c.borrow(ctx, key, load)
	done()
	return value, err
}

// borrow is like get, but the value is only valid until the caller calls done. It must do so, also after an error.
func (c *cache[K, V]) borrow(ctx context.Context, key K, load func() (V, error)) (none V, done func(), _ error) {
	s := c.slot(key)
	done = func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.leave(s)
	}
	if err := s.lock.Acquire(ctx, 1); err != nil {
		return none, done, err
	}
	defer s.lock.Release(1)
	if s.value == nil {
		value, err := load()
		if err != nil {
			return none, done, err
		}
		s.value = &value
	}
	return *s.value, done, nil
}

// leave ends one use of a slot. Callers hold mu.
func (c *cache[K, V]) leave(s *slot[K, V]) {
	if s.users--; s.users == 0 && s.value != nil && c.recycle != nil {
		c.recycle(*s.value)
	}
}

func (c *cache[K, V]) slot(key K) *slot[K, V] {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.slots, func(s *slot[K, V]) bool { return s.key == key })
	if i < 0 {
		i = min(len(c.slots), c.limit-1)
		if i < len(c.slots) {
			c.leave(c.slots[i])
		}
		c.slots = append(c.slots[:i], &slot[K, V]{key: key, lock: semaphore.NewWeighted(1), users: 1})
	}
	s := c.slots[i]
	s.users++
	copy(c.slots[1:], c.slots[:i])
	c.slots[0] = s
	return s
}
