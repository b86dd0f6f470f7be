package repository

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"fermata/imageio/index"
	"fermata/imageio/pack"
)

// indexRoom bounds the memory of the deduplication index. Packs of other processes are added
// while there is room. Packs that this process has written are always added, because the
// next generation builds on them; they leave less room for the others.
//
// Concurrency: safe for use by several goroutines.
type indexRoom struct {
	limit int          // number of objects; 0: no bound
	lent  func() int64 // see Config.IndexLent

	mu       sync.Mutex
	learnt   *sync.Cond      // on mu; signalled when learning decreases
	learning int             // guarded by mu; objects being added, some of which the index counts already
	declined map[pack.ID]int // guarded by mu; numbers of objects of the packs that did not fit

	// extras are the packs in the index that no round has used or asked for; guarded by mu.
	extras   map[pack.ID]bool
	nextPart atomic.Int64 // where the next listing of packs begins
}

func newIndexRoom(bytes int64) *indexRoom {
	limit := int(bytes / index.ObjectBytes)
	if bytes > 0 {
		limit = max(1, limit)
	}
	m := &indexRoom{limit: limit, declined: map[pack.ID]int{}, extras: map[pack.ID]bool{}}
	m.learnt = sync.NewCond(&m.mu)
	return m
}

// usable returns the part of limit that is not lent.
func (m *indexRoom) usable() int {
	if m.lent == nil {
		return m.limit
	}
	return m.limit - int(m.lent()/index.ObjectBytes)
}

// worthReading reports whether a pack may fit. known is the number of objects in the index.
func (m *indexRoom) worthReading(id pack.ID, known int) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.limit == 0 || known+max(1, m.declined[id]) <= m.usable()
}

// learn adds a pack to the index if it fits. While other packs are being added, some of their
// objects count twice, so learn waits for them before it declines a pack.
func (m *indexRoom) learn(x *index.Index, id pack.ID, objects []pack.Object) (fits bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for m.limit > 0 && x.Len()+m.learning+len(objects) > m.usable() {
		if m.learning == 0 {
			m.declined[id] = len(objects)
			return false
		}
		m.learnt.Wait()
	}
	delete(m.declined, id)
	m.learning += len(objects)
	m.mu.Unlock()
	x.Add(id, objects)
	m.mu.Lock()
	m.learning -= len(objects)
	m.learnt.Broadcast()
	return true
}

// decline notes that a pack was not read, because one with so many objects did not fit.
func (m *indexRoom) decline(id pack.ID, objects int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.declined[id] = objects
}

func (m *indexRoom) anyDeclined(ids []pack.ID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.ContainsFunc(ids, func(id pack.ID) bool { return m.declined[id] > 0 })
}

func (m *indexRoom) addExtra(id pack.ID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.extras[id] = true
}

// adopt notes that a round uses packs, so that they are no extras.
func (m *indexRoom) adopt(ids []pack.ID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, id := range ids {
		delete(m.extras, id)
	}
}

func (m *indexRoom) extraCount() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.extras)
}

// takeExtras returns the extras, which the caller removes from the index.
func (m *indexRoom) takeExtras() []pack.ID {
	m.mu.Lock()
	defer m.mu.Unlock()
	defer clear(m.extras)
	return slices.Collect(maps.Keys(m.extras))
}

// forget forgets declined packs and extras that are not known to be usable.
func (m *indexRoom) forget(usable map[pack.ID]bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id := range m.declined {
		if !usable[id] {
			delete(m.declined, id)
		}
	}
	maps.DeleteFunc(m.extras, func(id pack.ID, _ bool) bool { return !usable[id] })
}

// IndexUse is the memory use of the deduplication index.
type IndexUse struct {
	Bytes    int64
	Limit    int64 // 0: none
	Declined int   // packs that did not fit; new checkpoints store their objects again
}

// IndexUse returns the memory use of the deduplication index.
func (r *Repository) IndexUse() IndexUse {
	r.room.mu.Lock()
	defer r.room.mu.Unlock()
	return IndexUse{Bytes: int64(r.index.Len()) * index.ObjectBytes, Limit: int64(r.room.limit) * index.ObjectBytes, Declined: len(r.room.declined)}
}
