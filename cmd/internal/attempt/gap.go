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
	if w.told { // a checkpoint may be newer than the status, and would never print it again
		return fault.WithHint(w.gap, "the guests have finished, so check their output; to repeat the work, use --fresh")
	}
	return fault.WithHint(w.gap,
		"once that is mended, a job with the same key continues from the newest checkpoint, if there is one")
}

// judgeOutput corrects the result of an attempt whose consoles are its output. The watcher must have stopped.
func (a *attempt) judgeOutput(ctx context.Context, w *watcher, result Result) (Result, error) {
	if result.Outcome == Finished && result.Status == 0 {
		a.readRest(ctx, w)
		w.mu.Lock()
		result.Status = w.status
		w.mu.Unlock()
	}
	if lost := w.outputLost(); lost != nil && result.Status == 0 {
		return Result{}, lost
	} else if lost != nil {
		a.Notice("%v", lost)
	}
	return result, nil
}

// readRest copies what the consoles have by now. One that cannot be read is a gap, unless its guest has printed its
// status or has left its node.
func (a *attempt) readRest(ctx context.Context, w *watcher) {
	ctx, stop := a.untilLeaving(ctx)
	defer stop()
	var optional []*console
	patience := a.Patience
	for _, c := range w.inOrder() {
		if c.hasTold || a.left {
			optional = append(optional, c)
		} else if err := a.readOut(ctx, c, patience); err != nil {
			w.miss(fault.New(fault.Aborted, "the last output of guest %s cannot be read: %v", c.guest, err))
			patience = 0
		}
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for _, c := range optional {
		_ = a.readOut(ctx, c, 0)
	}
}

// readOut copies the rest of a console. It gives up when it has made no progress for so long.
func (a *attempt) readOut(ctx context.Context, c *console, patience time.Duration) error {
	if c.complete {
		return nil
	}
	offset, since := c.offset, time.Now()
	return wait.Until(ctx, a.Poll, func() (bool, error) {
		err := a.call(ctx, func(conn Conn) error { return c.copyRest(ctx, conn) })
		if c.offset > offset {
			offset, since = c.offset, time.Now()
		}
		if err == nil || time.Since(since) >= patience {
			return true, err
		}
		return false, nil
	})
}

// untilLeaving returns a context that ends one poll after the batch system has ended the job, or after half of the
// job's remaining time.
func (a *attempt) untilLeaving(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	var late <-chan time.Time
	if !a.end.IsZero() {
		late = time.After(time.Until(a.end) / 2)
	}
	go func() {
		defer cancel()
		for warning := Continued; warning == Continued || warning == Walltime; {
			select {
			case <-ctx.Done():
				return
			case <-late:
				warning = Terminate
			case warning = <-a.Warnings:
			}
		}
		_ = wait.For(ctx, a.Poll)
	}()
	return ctx, cancel
}
