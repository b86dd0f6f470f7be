package attempt

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"sync"
	"time"

	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// fate says what has become of the guests of a job that leaves, and so of their consoles.
type fate int

const (
	present   fate = iota // they have ended by themselves, or run on after their last checkpoint
	stopped               // after their last checkpoint, so their consoles are gone
	abandoned             // without a last checkpoint, perhaps because a node has failed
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

// missStatus notes a gap if the present line is that part of the line with a status. A guest may repeat that line.
func (c *console) missStatus(part *regexp.Regexp) {
	if c.Work == nil && !c.hasTold && part.Match(c.line) {
		c.miss(fault.New(fault.NoSpace, "a checkpoint has cut the line with the status of guest %s in two", c.guest))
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
		"once that is mended, a job with the same key continues from the newest checkpoint, if there is one, "+
			"but cannot end with status 0; --fresh starts over")
}

// judgeOutput corrects the result of an attempt whose consoles are its output. The watcher must have stopped.
func (a *attempt) judgeOutput(ctx context.Context, w *watcher, result Result) (Result, error) {
	if result.Status == 0 {
		if a.fate == stopped {
			w.missUnread()
		}
		a.readRest(ctx, w)
		if status, told := w.toldStatus(); told {
			result = Result{Outcome: Finished, Status: status, Evicted: result.Evicted}
		}
	}
	if lost := w.outputLost(); lost != nil && result.Status == 0 {
		return Result{}, lost
	} else if lost != nil {
		a.Notice("%v", lost)
	}
	return result, nil
}

// readRest copies what the consoles have by now. One that cannot be read to its end is a gap, unless its guest has
// printed its status, or may be gone and delivers nothing.
func (a *attempt) readRest(ctx context.Context, w *watcher) {
	ctx, stop := a.untilLeaving(ctx)
	defer stop()
	var required, optional []*console
	for _, c := range w.inOrder() {
		switch {
		case c.complete:
		case c.hasTold || a.fate != present:
			optional = append(optional, c)
		default:
			required = append(required, c)
		}
	}
	patience := a.Patience
	for _, c := range append(required, a.glanceAt(ctx, optional)...) {
		if err := a.readOut(ctx, c, patience); err != nil {
			w.miss(fault.New(fault.Aborted, "the last output of guest %s cannot be read: %v", c.guest, err))
			patience = 0
		}
	}
}

// glanceAt copies consoles that may be gone, for a second. It returns those that have more, and have told no status.
func (a *attempt) glanceAt(ctx context.Context, all []*console) (behind []*console) {
	if len(all) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	behind = make([]*console, len(all))
	_ = a.call(ctx, func(conn Conn) error { // without a coordinator, none delivers
		var reading sync.WaitGroup // together, because one node may hang
		for i, c := range all {
			reading.Go(func() {
				if from := c.offset; c.copyRest(ctx, conn) != nil && c.offset > from && !c.hasTold {
					behind[i] = c
				}
			})
		}
		reading.Wait()
		return nil
	})
	return slices.DeleteFunc(behind, func(c *console) bool { return c == nil })
}

// readOut copies the rest of a console. It gives up when it has made no progress for so long.
func (a *attempt) readOut(ctx context.Context, c *console, patience time.Duration) error {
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
// job's remaining time. A job that is being terminated already has until callBudget after that warning, which is half
// of Slurm's default KillWait.
func (a *attempt) untilLeaving(ctx context.Context) (context.Context, context.CancelFunc) {
	if !a.terminated.IsZero() { // each of the job's processes repeats the warning
		return context.WithTimeout(ctx, max(a.Poll, time.Until(a.terminated.Add(callBudget))))
	}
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
