package attempt

import (
	"context"
	"slices"
	"sync"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const unread = "%s may lack output: the job could not read it when the guests were stopped"

var errUnread = fault.New(fault.NoSpace, unread, "a console")

// readRest copies what the consoles of the guests' last incarnation have by now. One that cannot be read to its end is
// a gap, unless its guest has printed its status, or may be gone and delivers nothing. The watcher must have stopped.
func (a *attempt) readRest(ctx context.Context, w *watcher) {
	if a.fate == stopped && w.lacks(func(c *console) bool { return !c.drained }) {
		a.suspect(w, errUnread)
	}
	ctx, stop := a.untilLeaving(ctx)
	defer stop()
	a.catchUp(ctx, w)
	var required, optional []*console
	for _, c := range w.inOrder() {
		switch {
		case c.complete || c.drained && a.fate == stopped:
			w.lags.forget(c)
		case c.hasTold || a.fate == abandoned:
			optional = append(optional, c)
		default:
			required = append(required, c)
		}
	}
	patience := a.Patience
	for _, c := range append(required, a.glanceAt(ctx, optional)...) {
		if gap := a.readOut(ctx, c, patience); gap != nil {
			w.miss(gap)
			patience = 0
		}
	}
	a.endLines(w)
}

// settleLags replaces readRest for a job that has failed with a status. It looks whether consoles still lag.
func (a *attempt) settleLags(ctx context.Context, w *watcher) {
	a.glanceAt(ctx, slices.DeleteFunc(w.inOrder(), func(c *console) bool { return !w.lags.has(c) }))
}

// lacks reports whether the watcher knows no console, or such a one whose guest has not printed its status.
func (w *watcher) lacks(such func(*console) bool) bool {
	return len(w.consoles) == 0 || slices.ContainsFunc(w.inOrder(), func(c *console) bool { return !c.hasTold && such(c) })
}

// catchUp turns to the last incarnation of the guests, which the watcher may not have seen.
func (a *attempt) catchUp(ctx context.Context, w *watcher) {
	if !w.lacks(func(c *console) bool { return !c.complete || a.fate == stopped }) {
		return
	}
	epoch := max(a.savedIn, a.stoppedIn)
	isOld := func(c *console) bool { return !c.hasTold && epoch > c.of.epoch }
	var last *api.Cluster
	if a.stoppedIn == 0 || w.lacks(isOld) {
		last = a.lastLook(ctx)
		epoch = max(epoch, last.GetIncarnationEpoch()) // an older coordinator says 0
	}
	if w.lacks(isOld) {
		if a.fate == stopped {
			a.suspect(w, errUnread)
		}
		_ = a.call(ctx, func(conn Conn) error { // the consoles tell
			w.forEach(last, func(c *console, _ *api.GuestStatus) {
				if isOld(c) {
					c.missSkipped(last)
					c.turnTo(ctx, conn, epoch, "")
				}
			})
			return nil
		})
	}
	unknown := a.fate == stopped && a.stoppedIn == 0 && !a.leaving && last == nil
	if a.fate != abandoned && w.lacks(func(c *console) bool { return unknown || isOld(c) || c.of.replaced }) {
		w.miss(errUnread)
	} else if slices.ContainsFunc(w.inOrder(), func(c *console) bool { return c.of.behind }) {
		w.miss(errBacklog)
	}
}

// lastLook is look, but tries again if the guests were stopped.
func (a *attempt) lastLook(ctx context.Context) (last *api.Cluster) {
	since := time.Now()
	_ = wait.Until(ctx, a.Poll, func() (bool, error) { // last tells
		last = a.look(ctx)
		return last != nil || a.fate != stopped || time.Since(since) > callBudget, nil
	})
	return last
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
				from := c.offset
				if _, err := c.copyRest(ctx, conn); err != nil && c.offset > from && !c.hasTold {
					behind[i] = c
				}
			})
		}
		reading.Wait()
		return nil
	})
	return slices.DeleteFunc(behind, func(c *console) bool { return c == nil })
}

// readOut copies the rest of a console, or returns its gap. It gives up when it has made no progress for so long.
func (a *attempt) readOut(ctx context.Context, c *console, patience time.Duration) (gap error) {
	offset, since, found := c.offset, time.Now(), false
	err := wait.Until(ctx, a.Poll, func() (bool, error) {
		err := a.call(ctx, func(conn Conn) (err error) {
			found, err = c.copyRest(ctx, conn)
			return err
		})
		if c.offset > offset {
			offset, since = c.offset, time.Now()
		}
		if err == nil || time.Since(since) >= patience {
			return true, err
		}
		return false, nil
	})
	switch {
	case !found && c.backlog.cut.Load():
		return errBacklog
	case a.fate == stopped && !found:
		return fault.New(fault.NoSpace, unread, "the console of guest "+c.guest)
	case err != nil:
		return fault.New(fault.Aborted, "the last output of guest %s cannot be read: %v", c.guest, err)
	}
	return nil
}

// endLines deals with the last lines of guests that have not ended by themselves. If a status has ended the job, they
// may still be printing theirs. Otherwise a checkpoint may have cut them.
func (a *attempt) endLines(w *watcher) {
	_, told := w.toldStatus()
	for _, c := range w.inOrder() {
		if told && a.fate != stopped {
			c.flush()
		} else {
			c.missStatus(exitBegun)
		}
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
