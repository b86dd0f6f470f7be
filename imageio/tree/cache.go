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
	limit int // number of values; immutable

	mu    sync.Mutex
	slots []*slot[K, V] // guarded by mu; the one that was used last comes first
}

type slot[K comparable, V any] struct {
	key   K
	lock  *semaphore.Weighted // weight 1; guards value
	value *V                  // nil until it is loaded
}

// get returns the value of key, which the caller must not change. If there is none, get calls
// load, and others who ask for that key wait. If load fails, the next of them tries again.
func (c *cache[K, V]) get(ctx context.Context, key K, load func() (V, error)) (none V, _ error) {
	s := c.slot(key)
	if err := s.lock.Acquire(ctx, 1); err != nil {
		return none, err
	}
	defer s.lock.Release(1)
	if s.value == nil {
		value, err := load()
		if err != nil {
			return none, err
		}
		s.value = &value
	}
	return *s.value, nil
}

func (c *cache[K, V]) slot(key K) *slot[K, V] {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.slots, func(s *slot[K, V]) bool { return s.key == key })
	if i < 0 {
		i = min(len(c.slots), c.limit-1)
		c.slots = append(c.slots[:i], &slot[K, V]{key: key, lock: semaphore.NewWeighted(1)})
	}
	s := c.slots[i]
	copy(c.slots[1:], c.slots[:i])
	c.slots[0] = s
	return s
}
