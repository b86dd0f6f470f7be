package attempt

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// readRest copies what the consoles have by now, and returns the result with the status that they show. Only a job that
// has copied all of them succeeds. The watcher must have stopped.
func (a *attempt) readRest(ctx context.Context, w *watcher, result Result) (Result, error) {
	ctx, stop := a.untilLeaving(ctx)
	defer stop()
	if len(w.consoles) == 0 {
		w.forEach(a.look(ctx), func(*console, *api.GuestStatus) {})
	}
	if a.fate != stopped {
		a.glanceAt(ctx, w)
	}
	status, told := w.toldStatus()
	switch {
	case status != 0:
	case !told && result.Outcome != Finished && !a.hasCopiedToTheEnd(w):
		a.leaveRest(w)
		return result, nil
	case a.fate != stopped:
		unread := a.readOut(ctx, w)
		for _, c := range w.inOrder() {
			if c.endsWithStatus() { // the guest may still be printing it; a next job completes any other line
				c.flush()
			}
		}
		if status, _ = w.toldStatus(); status == 0 && unread != nil {
			return Result{}, unread
		}
	case slices.ContainsFunc(w.inOrder(), a.mayGoOn): // the next attempt finds the status in the checkpoint
		a.leaveRest(w)
		return Result{Outcome: Paused, Interrupted: !a.terminated.IsZero() && !result.Evicted, Evicted: result.Evicted}, nil
	}
	return Result{Outcome: Finished, Status: status, Evicted: result.Evicted}, nil
}

// lacks reports whether a console may have lines that the job has not copied.
func (a *attempt) lacks(c *console) bool { return !c.hasTold && (!c.drained || c.epoch < a.latest) }

// hasCopiedToTheEnd reports whether all guests have powered off, and the job has all their lines.
func (a *attempt) hasCopiedToTheEnd(w *watcher) bool {
	return len(w.consoles) > 0 && !slices.ContainsFunc(w.inOrder(), func(c *console) bool { return !c.off || a.lacks(c) })
}

// mayGoOn reports whether the job needs more of a console before it can succeed.
func (a *attempt) mayGoOn(c *console) bool { return a.lacks(c) || c.hasBegunStatus() }

// glanceAt copies consoles that may be gone. It goes on after a second only with those that deliver.
func (a *attempt) glanceAt(ctx context.Context, w *watcher) {
	all := slices.DeleteFunc(w.inOrder(), func(c *console) bool { return c.complete })
	if len(all) == 0 {
		return
	}
	for _, c := range all {
		c.drained = false // a rollback ends a stream, too
	}
	limited, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_ = a.call(limited, func(conn Conn) error { // without a coordinator, none delivers
		var reading sync.WaitGroup // together, because one node may hang
		for _, c := range all {
			reading.Go(func() {
				for within := limited; ; within = ctx {
					from := c.mark().Position
					if err := c.readOn(within, conn, a.latest); err == nil || c.hasTold || c.mark().Position == from {
						return
					}
				}
			})
		}
		reading.Wait()
		return nil
	})
}

// readOn copies what the latest incarnation of a guest has printed by now.
func (c *console) readOn(ctx context.Context, conn Conn, latest uint64) (err error) {
	c.turnTo(ctx, latest)
	if c.drained, err = c.copyRest(ctx, conn); c.drained || err != nil {
		return err
	}
	if !c.off || c.hasRun() {
		return fault.New(fault.NotFound, "its node does not have it")
	}
	c.settleOff()
	c.drained = true
	return nil
}

// readOut copies the consoles of a job that is about to succeed. It gives up when it has made no progress for Patience.
func (a *attempt) readOut(ctx context.Context, w *watcher) (unread error) {
	since := time.Now()
	err := wait.Until(ctx, a.Poll, func() (bool, error) {
		a.look(ctx) // the guests may have been replaced
		unread = nil
		for _, c := range w.inOrder() {
			if !a.lacks(c) {
				continue
			}
			from := c.mark().Position
			if err := a.call(ctx, func(conn Conn) error { return c.readOn(ctx, conn, a.latest) }); err != nil {
				unread = fault.New(fault.Aborted, "the last output of guest %s cannot be read: %v", c.guest, err)
			}
			if c.mark().Position != from {
				since = time.Now()
			}
		}
		return unread == nil || time.Since(since) >= a.Patience, nil
	})
	if unread == nil && slices.ContainsFunc(w.inOrder(), a.lacks) {
		return fault.Wrap(fault.Aborted, err, "the last output of the guests cannot be read")
	}
	return unread
}

// leaveRest leaves to the next attempt what this one has not copied. Without a last checkpoint, the guests print most
// of that again.
func (a *attempt) leaveRest(w *watcher) {
	if a.fate == abandoned {
		return
	}
	for _, c := range w.inOrder() {
		c.epoch = cmp.Or(c.epoch, a.latest) // the watcher may never have seen the guest
		c.leave(a.lacks(c))
	}
	if slices.ContainsFunc(w.inOrder(), a.lacks) {
		a.Notice("the job may not have copied all lines of the consoles; the next job in this directory prints the rest")
	}
}

// untilLeaving returns a context that ends one poll after the batch system has ended the job, or after half of the
// job's remaining time. A job that is being terminated already has until callBudget after that warning, which is half
// of Slurm's default KillWait. Once the time is used up, each further context lasts one poll.
func (a *attempt) untilLeaving(ctx context.Context) (_ context.Context, stop func()) {
	if !a.terminated.IsZero() || a.overdue { // each of the job's processes repeats the warning
		return context.WithTimeout(ctx, max(a.Poll, time.Until(a.terminated.Add(callBudget))))
	}
	var late <-chan time.Time
	if !a.end.IsZero() {
		late = time.After(time.Until(a.end) / 2)
	}
	ctx, cancel := context.WithCancel(ctx)
	overdue := make(chan bool, 1)
	go func() {
		defer cancel()
		for warning := Continued; warning == Continued || warning == Walltime; {
			select {
			case <-ctx.Done():
				overdue <- false
				return
			case <-late:
				warning = Terminate
			case warning = <-a.Warnings:
			}
		}
		overdue <- true
		_ = wait.For(ctx, a.Poll)
	}()
	return ctx, func() {
		cancel()
		a.overdue = <-overdue
	}
}
