package progress

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"fermata/cmd/internal/render"
	"fermata/protocol/api"
)

const (
	// quietFor is the time before the first line of numbers. Shorter operations need none.
	quietFor = 2 * time.Second
	// repeatEvery is the time between two lines of numbers, chosen to keep logs short.
	repeatEvery = 5 * time.Second
)

// lines is a display for output that is not a terminal. Every few seconds, it prints how much
// is done, even if no event arrives. On request, it also prints each step when it begins.
type lines struct {
	w     io.Writer
	steps bool // print a line whenever a step begins
	begun time.Time
	stop  chan struct{}
	ended sync.WaitGroup

	mu     sync.Mutex
	seen   map[string]bool   // steps that have begun, as returned by lineOf; guarded by mu
	latest string            // the step that began last; guarded by mu
	order  []string          // places that transfer data, in the order of their first events; guarded by mu
	moving map[string]moving // transfers by place; guarded by mu
	spoke  bool              // numbers have been printed; guarded by mu
}

// moving describes how much data a place has transferred in its current step.
type moving struct {
	step        string
	done, total uint64
}

func newLines(w io.Writer, steps bool, quiet, every time.Duration) *lines {
	l := &lines{w: w, steps: steps, begun: time.Now(), stop: make(chan struct{}), seen: map[string]bool{}, moving: map[string]moving{}}
	l.ended.Go(func() { l.repeat(quiet, every) })
	return l
}

// repeat prints the numbers periodically until Close is called.
func (l *lines) repeat(quiet, every time.Duration) {
	timer := time.NewTimer(quiet)
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
			l.show()
			timer.Reset(every)
		case <-l.stop:
			return
		}
	}
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(p)
}

func (l *lines) Event(e *api.Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e.GetTotalBytes() > 0 {
		at := place(e)
		if _, known := l.moving[at]; !known {
			l.order = append(l.order, at)
		}
		l.moving[at] = moving{render.Clean(e.GetStep()), e.GetDoneBytes(), e.GetTotalBytes()}
	}
	line := lineOf(e)
	if line == "" || l.seen[line] {
		return
	}
	l.seen[line], l.latest = true, line
	if l.steps {
		fmt.Fprintln(l.w, line)
	}
}

// show prints one line with the elapsed time and all transfers in progress. If there are none,
// it prints the step that began last.
func (l *lines) show() {
	l.mu.Lock()
	defer l.mu.Unlock()
	var parts []string
	for _, at := range l.order {
		m := l.moving[at]
		if m.done < m.total {
			parts = append(parts, strings.TrimSpace(m.step+" "+at)+": "+amount(m))
		}
	}
	if len(parts) == 0 && l.latest != "" {
		parts = append(parts, l.latest)
	}
	if len(parts) == 0 {
		parts = append(parts, "waiting")
	}
	l.spoke = true
	fmt.Fprintf(l.w, "%s: %s\n", time.Since(l.begun).Round(time.Second), strings.Join(parts, ", "))
}

func amount(m moving) string {
	return fmt.Sprintf("%s of %s (%d %%)", render.Bytes(m.done), render.Bytes(m.total), m.done*100/m.total)
}

// Done prints the total amount of data, if any numbers were printed before.
func (l *lines) Done() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.spoke {
		return
	}
	var total uint64
	steps := map[string]uint64{} // a later step handles the same data again
	for _, m := range l.moving {
		steps[m.step] += m.total
		total = max(total, steps[m.step])
	}
	if total > 0 {
		fmt.Fprintf(l.w, "%s: done, %s\n", time.Since(l.begun).Round(time.Second), render.Bytes(total))
	}
}

func (l *lines) Close() {
	select {
	case <-l.stop: // closed before
	default:
		close(l.stop)
	}
	l.ended.Wait()
}
