package attempt

import (
	"cmp"
	"context"
	"time"

	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// miss notes a gap in a console.
func (w *watcher) miss(gap error) {
	w.mu.Lock()
	first := w.gap == nil
	w.gap = cmp.Or(w.gap, gap)
	w.mu.Unlock()
	switch {
	case first && w.Work != nil:
		w.Notice("%v; the command's own output is not affected", gap)
	case first && w.Missed != nil:
		w.Missed(gap)
	}
}

// outputLost returns an error if the consoles are the job's output, and have a gap. Such a job ends at once: the gap
// may hide its status, and a later checkpoint would never print the missing lines again.
func (w *watcher) outputLost() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.gap == nil || w.Work != nil {
		return nil
	}
	return fault.WithHint(w.gap, "once that is mended, a job with the same key continues from the newest checkpoint")
}

// readRest is for a job that one guest has ended with status 0. It copies what the others have printed so far, and
// returns the status after that. The watcher must have stopped.
func (a *attempt) readRest(ctx context.Context, w *watcher) (status int) {
	var conn Conn
	hangUp := func() {
		if conn != nil {
			_, conn = conn.Close(), nil // its calls have ended
		}
	}
	defer hangUp()
	for _, c := range w.inOrder() {
		if c.complete || c.hasTold {
			continue
		}
		offset, since := c.offset, time.Now()
		err := wait.Until(ctx, a.Poll, func() (_ bool, err error) {
			if conn == nil {
				if conn, err = a.Dial(ctx); err != nil {
					conn = nil
				}
			}
			if err == nil {
				err = c.finish(ctx, conn)
			}
			if c.offset > offset {
				offset, since = c.offset, time.Now()
			}
			if err == nil || time.Since(since) > a.Patience {
				return true, err
			}
			hangUp()
			return false, nil
		})
		if err != nil {
			w.miss(fault.New(fault.Aborted, "the last output of guest %s cannot be read: %v", c.guest, err))
			break
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.status
}
