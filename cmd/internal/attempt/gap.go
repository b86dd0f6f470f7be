package attempt

import (
	"cmp"
	"context"

	"fermata/protocol/fault"
)

// fate says what has become of the guests of a job that leaves, and so of their consoles.
type fate int

const (
	present   fate = iota // they have ended by themselves, or run on after their last checkpoint
	stopped               // after their last checkpoint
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

// outputLost returns an error if the consoles are the job's output, and have a gap. Such a job ends at once: the gap
// may hide its status, and a later checkpoint would never print the missing lines again.
func (w *watcher) outputLost() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.gap == nil || w.Work != nil {
		return nil
	}
	if w.told {
		return fault.WithHint(w.gap, "the guests have finished, so check their output; to repeat the work, use --fresh")
	}
	return fault.WithHint(w.gap,
		"a job with the same key in this directory continues from the newest checkpoint, if there is one, "+
			"but cannot end with status 0; --fresh starts over")
}

// judgeOutput corrects the result of an attempt whose consoles are its output. The watcher must have stopped.
func (a *attempt) judgeOutput(ctx context.Context, w *watcher, result Result) (Result, error) {
	var unread error
	if result.Status == 0 {
		result, unread = a.readRest(ctx, w, result)
	}
	if lost := w.outputLost(); lost != nil && result.Status == 0 {
		return Result{}, lost
	} else if lost != nil {
		a.Notice("%v", lost)
	}
	return result, unread
}
