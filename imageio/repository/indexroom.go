package repository

import (
	"maps"
	"slices"
	"sync"

	"fermata/imageio/index"
	"fermata/imageio/pack"
	"fermata/imageio/vfs"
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

	stocks  stocks     // say which packs are worth their room
	hanging vfs.Bounds // see Repository.hasty
}

func newIndexRoom(bytes int64) *indexRoom {
	limit := int(bytes / index.ObjectBytes)
	if bytes > 0 {
		limit = max(1, limit)
	}
	m := &indexRoom{limit: limit, declined: map[pack.ID]int{}}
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

// forgetDeclined forgets the declined packs that do not matter any more.
func (m *indexRoom) forgetDeclined(matters func(pack.ID) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.declined, func(id pack.ID, _ int) bool { return !matters(id) })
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
