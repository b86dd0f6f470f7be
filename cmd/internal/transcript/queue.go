package transcript

import (
	"bytes"
	"fmt"
	"io"
	"sync"
	"time"

	"fermata/internal/plural"
)

const (
	// queuePatience is how long a stall may hold up the senders of messages. Within that time, a message keeps its place
	// in the output.
	queuePatience = time.Second
	// maxQueued is enough for a week with one message in a minute. The oldest give way, because the last ones say how
	// the job has ended.
	maxQueued = 10_000
)

// Queued returns a writer for messages that does not wait long for the reader of a pipe. The messages arrive later, and
// in order. Their errors are ignored. flush waits until the destination has taken or refused all of them.
func (d Destination) Queued() (w io.Writer, flush func()) {
	if !d.isPipe() {
		return d, func() {}
	}
	q := &queue{to: d}
	return q, q.flush
}

type queue struct {
	to io.Writer

	mu      sync.Mutex // guards the rest
	waiting [][]byte
	dropped int           // before the first that waits
	emptied chan struct{} // is closed when drain ends; nil: it is not running
	overdue time.Time     // from then on, senders do not wait for this drain
}

func (q *queue) Write(p []byte) (int, error) {
	emptied, overdue := q.add(bytes.Clone(p))
	select {
	case <-emptied:
	case <-time.After(time.Until(overdue)):
	}
	return len(p), nil
}

func (q *queue) add(message []byte) (emptied <-chan struct{}, overdue time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiting = append(q.waiting, message); len(q.waiting) > maxQueued {
		q.waiting, q.dropped = q.waiting[1:], q.dropped+1
	}
	if q.emptied == nil {
		q.emptied, q.overdue = make(chan struct{}), time.Now().Add(queuePatience)
		go q.drain()
	}
	return q.emptied, q.overdue
}

func (q *queue) drain() {
	for message, more := q.next(); more; message, more = q.next() {
		_, _ = q.to.Write(message) // nobody could be told
	}
}

// next ends the drain if no message is left.
func (q *queue) next() (message []byte, more bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.dropped > 0:
		message = fmt.Appendf(nil, "fermata: dropped %s here, because nobody was reading\n",
			plural.Count(q.dropped, "message"))
		q.dropped = 0
	case len(q.waiting) > 0:
		message, q.waiting = q.waiting[0], q.waiting[1:]
	default:
		close(q.emptied)
		q.emptied = nil
		return nil, false
	}
	return message, true
}

func (q *queue) flush() {
	q.mu.Lock()
	emptied := q.emptied
	q.mu.Unlock()
	if emptied != nil {
		<-emptied
	}
}
