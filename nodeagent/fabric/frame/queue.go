package frame

// Queue is a growing ring buffer of frames, or of records that carry frames. It charges their
// cost to a Memory.
//
// Concurrency: the owner must synchronise all calls.
type Queue[T interface{ Cost() int }] struct {
	memory *Memory
	ring   []T
	head   int
	n      int
	bytes  int
}

// keepRing is the largest ring, in elements, that an empty queue keeps. A larger one is
// released, so that a single burst does not occupy memory forever.
const keepRing = 1024

// NewQueue returns an empty queue.
func NewQueue[T interface{ Cost() int }](m *Memory) Queue[T] { return Queue[T]{memory: m} }

// Len returns the number of elements.
func (q *Queue[T]) Len() int { return q.n }

// Bytes returns the total cost of all elements.
func (q *Queue[T]) Bytes() int { return q.bytes }

// At returns the i-th element, counted from 0 at the front.
//
// Preconditions: 0 <= i < Len.
func (q *Queue[T]) At(i int) *T { return &q.ring[(q.head+i)%len(q.ring)] }

// All returns a copy of the elements, in order.
func (q *Queue[T]) All() []T {
	all := make([]T, q.n)
	for i := range all {
		all[i] = *q.At(i)
	}
	return all
}

// PushBack appends v.
func (q *Queue[T]) PushBack(v T) {
	q.reserve(1)
	q.n++
	*q.At(q.n - 1) = v
	q.charge(v.Cost())
}

// PushFront inserts vs at the front and keeps their order.
func (q *Queue[T]) PushFront(vs []T) {
	if len(vs) == 0 {
		return
	}
	q.reserve(len(vs))
	q.head = (q.head - len(vs) + len(q.ring)) % len(q.ring)
	q.n += len(vs)
	for i, v := range vs {
		*q.At(i) = v
		q.charge(v.Cost())
	}
}

// PopFront removes and returns the first element.
//
// Preconditions: the queue is not empty.
func (q *Queue[T]) PopFront() T {
	var zero T
	v := *q.At(0)
	*q.At(0) = zero // so that the frame can be garbage-collected
	q.head = (q.head + 1) % len(q.ring)
	q.n--
	q.charge(-v.Cost())
	if q.n == 0 && len(q.ring) > keepRing {
		q.ring, q.head = nil, 0
	}
	return v
}

// Clear removes all elements.
func (q *Queue[T]) Clear() {
	q.charge(-q.bytes)
	q.ring, q.head, q.n = nil, 0, 0
}

func (q *Queue[T]) charge(n int) {
	q.bytes += n
	q.memory.Charge(n)
}

// reserve makes room for extra more elements.
func (q *Queue[T]) reserve(extra int) {
	need := q.n + extra
	if need <= len(q.ring) {
		return
	}
	ring := make([]T, max(need, 2*len(q.ring), 16))
	for i := range q.n {
		ring[i] = *q.At(i)
	}
	q.ring, q.head = ring, 0
}
