package attempt

import (
	"cmp"
	"context"
	"regexp"

	"fermata/protocol/fault"
)

// fate says what has become of the guests of a job that leaves, and so of their consoles.
type fate int

const (
	present   fate = iota // they have ended by themselves, or run on after their last checkpoint
	stopped               // after their last checkpoint, so the next attempt goes on with their last lines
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
	if c.Work == nil && !c.hasTold && part.MatchString(c.exits.begun+string(c.line)) {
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

// suspect leaves word of a gap that the job may still fill, because it may be killed meanwhile.
func (a *attempt) suspect(w *watcher, gap error) {
	if a.suspected == nil && w.outputLost() == nil && a.Doubted != nil {
		a.Doubted(gap)
	}
	a.suspected = cmp.Or(a.suspected, gap)
}

// judgeOutput corrects the result of an attempt whose consoles are its output. The watcher must have stopped.
func (a *attempt) judgeOutput(ctx context.Context, w *watcher, result Result) (Result, error) {
	if result.Status == 0 {
		a.readRest(ctx, w)
		if status, told := w.toldStatus(); told {
			result = Result{Outcome: Finished, Status: status, Evicted: result.Evicted}
		}
	} else if a.suspected != nil {
		w.miss(a.suspected)
	} else {
		a.settleLags(ctx, w)
	}
	if a.suspected != nil && w.outputLost() == nil && a.Doubted != nil {
		a.Doubted(nil)
	}
	if lost := w.outputLost(); lost != nil && result.Status == 0 {
		return Result{}, lost
	} else if lost != nil {
		a.Notice("%v", lost)
	}
	return result, nil
}
