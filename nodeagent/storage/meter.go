package storage

import (
	"sync"
	"time"
)

// ReportEvery is the shortest time between two progress reports of a guest. People do not read
// faster.
const ReportEvery = 200 * time.Millisecond

// Meter adds up the progress of several pieces of work.
//
// Concurrency: safe for use by several goroutines.
type Meter struct {
	report func(done, total uint64)

	mu    sync.Mutex
	total uint64    // guarded by mu
	done  uint64    // bytes done of all pieces; guarded by mu
	last  time.Time // time of the last report; guarded by mu
}

// NewMeter returns a Meter for pieces that have total bytes together. It may call report from
// several goroutines at once. report may be nil.
func NewMeter(total uint64, report func(done, total uint64)) *Meter {
	return &Meter{total: total, report: report}
}

// Grow adds bytes to the total, for a piece that was not foreseen.
func (m *Meter) Grow(bytes uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.total += bytes
}

// Object returns the progress callback of one object. Its argument is how many of its bytes are
// done so far.
func (m *Meter) Object() func(int64) {
	var before uint64 // guarded by m.mu
	return func(done int64) {
		m.mu.Lock()
		m.done += uint64(done) - before
		before = uint64(done)
		all, total, soon := m.done, m.total, time.Since(m.last) < ReportEvery
		if !soon {
			m.last = time.Now()
		}
		m.mu.Unlock()
		if !soon && m.report != nil {
			m.report(all, total)
		}
	}
}

// Sparse is Object for repository.PutOptions.Progress of an object of which only data bytes are not holes, and count.
// The first call comes when the holes are done.
func (m *Meter) Sparse(size, data int64) func(int64) {
	report := m.Object()
	var first int64 // bytes left at the first call; the calls are never concurrent
	return func(done int64) {
		left := size - done
		if first = max(first, left); first > data { // there are holes among them
			left = int64(float64(left) / float64(first) * float64(data))
		}
		report(data - left)
	}
}

// Unforeseen returns the repository.ReadOptions.DataProgress of an object that is not in the total yet.
func (m *Meter) Unforeseen() func(done, total int64) {
	report := m.Object()
	var grown sync.Once
	return func(done, total int64) {
		grown.Do(func() { m.Grow(uint64(total)) })
		report(done)
	}
}
