package transcript

import (
	"bytes"
	"io"
	"sync"
	"time"
)

// queuePatience is how long a message may hold up its sender. Within that time, it keeps its place in the output.
const queuePatience = time.Second

// Queued returns a writer for messages that does not wait long for the reader of a pipe. The messages arrive later, and
// in order. Their errors are ignored. flush waits until the destination has taken or refused all of them.
func (d Destination) Queued() (w io.Writer, flush func()) {
	if !d.isPipe() {
		return d, func() {}
	}
	q := &queue{to: d}
	return q, func() { <-q.add(nil) }
}

type queue struct {
	to io.Writer

	mu   sync.Mutex
	last <-chan struct{} // is closed after the latest message; guarded by mu
}

func (q *queue) Write(p []byte) (int, error) {
	select {
	case <-q.add(bytes.Clone(p)):
	case <-time.After(queuePatience):
	}
	return len(p), nil
}

// add returns a channel that is closed when a message and all before it have been written.
func (q *queue) add(message []byte) <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	before, done := q.last, make(chan struct{})
	q.last = done
	go func() {
		defer close(done)
		if before != nil {
			<-before
		}
		if len(message) > 0 {
			_, _ = q.to.Write(message) // nobody could be told
		}
	}()
	return done
}
