package attempt

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"

	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// Progress says how far the consoles of a job have been copied. The zero value is that of guests that have booted.
type Progress struct {
	Guests map[string]Mark `json:"guests,omitempty"`
	From   uint64          `json:"from_epoch,omitempty"` // Mark.From of the other guests
}

// Earlier is what earlier attempts have noted.
type Earlier struct {
	Progress *Progress // nil: unknown
	Unnoted  string    // the lines that Console has got after that note
	Gap      bool      // the user knows that lines may be missing, so only a new gap ends the attempt
}

// mark returns how far the console has been copied.
func (c *console) mark() (m Mark) {
	c.change(func(present *Mark) { m = *present })
	return m
}

func (c *console) change(change func(*Mark)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m, known := c.progress.Guests[c.guest]
	if !known {
		m.From, m.Whole = c.progress.From, c.progress.From != 0
	}
	change(&m)
	c.progress.Guests[c.guest] = m
}

// isSaved reports whether what has been read last comes from the checkpoint, and not from the present incarnation.
func (c *console) isSaved() bool { return c.at.Epoch != c.epoch }

// isCopied reports whether an earlier attempt or incarnation has copied what has been read last.
func (c *console) isCopied() bool { return c.isSaved() && c.at.Offset <= c.mark().copied(c.at.Epoch) }

// recall sets the progress with which an attempt begins.
func (w *watcher) recall(restarted bool, firstEpoch uint64) {
	if !restarted {
		return
	}
	var earlier Earlier
	if w.Work == nil && w.Recall != nil {
		earlier = w.Recall()
	}
	w.unnoted = earlier.Unnoted
	if w.hadGap, w.progress.From = earlier.Gap, firstEpoch; earlier.Progress != nil {
		w.progress.From = earlier.Progress.From
		maps.Copy(w.progress.Guests, earlier.Progress.Guests)
	}
}

// keepNoting notes the progress after each poll. stop notes it for the last time, and fails if the next attempt
// will not know of lines that it is to print.
func (w *watcher) keepNoting(ctx context.Context) (stop func() error) {
	if w.Work != nil || w.Note == nil {
		return func() error { return nil }
	}
	var noted map[string]Mark
	var failed error
	note := func() (bool, error) {
		w.writing.Lock()
		defer w.writing.Unlock()
		w.mu.Lock()
		now := Progress{Guests: maps.Clone(w.progress.Guests), From: w.progress.From}
		w.mu.Unlock()
		if noted != nil && reflect.DeepEqual(noted, now.Guests) {
			return false, nil
		}
		err := w.Note(now)
		if err != nil && failed == nil {
			w.Notice("cannot note how far the consoles have been copied, so the next job may repeat or omit lines: %v", err)
		}
		if failed, noted = err, nil; err == nil {
			noted = now.Guests
		}
		return false, nil
	}
	ctx, cancel := context.WithCancel(ctx)
	var noting sync.WaitGroup
	noting.Go(func() { _ = wait.Until(ctx, w.Poll, note) }) // it ends with ctx
	return func() error {
		cancel()
		noting.Wait()
		_, _ = note() // failed tells
		isUnread := func(m Mark) bool { return m.Left.Unread }
		if failed != nil && slices.ContainsFunc(slices.Collect(maps.Values(w.progress.Guests)), isUnread) {
			return fault.New(fault.NoSpace, "the job's output may lack lines, and the next job will not know: %v", failed)
		}
		return nil
	}
}
