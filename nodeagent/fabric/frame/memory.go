package frame

import "sync/atomic"

// Memory counts the bytes of all frames that a switch holds, both queued and recorded by cuts.
// They share one limit, because one gated NIC may hold a lot, but not every NIC of a node at
// the same time.
//
// While the memory is tight, gated queues hold no more than open ones, so senders have to
// wait. The backpressure reaches the guests, whose rings fill. A cut that would have to record
// more frames fails. The limit can be exceeded only by the frames that open queues may hold,
// and by those that a cut drains from sockets, which must not wait.
//
// Concurrency: safe for use by several goroutines.
type Memory struct{ used, faults, limit atomic.Int64 }

// Charge adds n bytes to the memory in use. A negative n releases memory.
func (m *Memory) Charge(n int) { m.used.Add(int64(n)) }

// Used returns the bytes that the frames occupy, including their overhead.
func (m *Memory) Used() int64 { return m.used.Load() }

// IsTight reports whether the frames have reached the limit.
func (m *Memory) IsTight() bool { return m.used.Load() >= m.limit.Load() }

// IsHalfUsed reports whether the frames have reached half of the limit. Frames that wait for a
// checkpoint may not take more, because a checkpoint needs memory to record frames.
func (m *Memory) IsHalfUsed() bool { return m.used.Load() >= m.limit.Load()/2 }

// ChargeFaults notes that injected faults keep n more of the bytes in use, or fewer if n is negative.
func (m *Memory) ChargeFaults(n int) { m.faults.Add(int64(n)) }

// HasRoomForFaults reports whether injected faults keep less than a quarter of the limit. They may
// not take more, because a checkpoint needs as much again to record their frames.
func (m *Memory) HasRoomForFaults() bool { return m.faults.Load() < m.limit.Load()/4 }

// SetLimit changes the limit. It does not drop frames that already exceed it.
func (m *Memory) SetLimit(n int64) { m.limit.Store(n) }
