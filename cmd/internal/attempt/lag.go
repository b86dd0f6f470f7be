package attempt

import (
	"sync"
	"time"

	"fermata/protocol/fault"
)

// lagTolerance is how much longer a console may wait for the job's output than for its guest, before it lags.
const lagTolerance = 500 * time.Millisecond

var errLag = fault.New(fault.NoSpace, "the job ended while its output was behind the consoles")

// lags tells Config.Lagging whether any console lags. A checkpoint may then be newer than lines that only a node has.
type lags struct {
	tell func(gap error)

	mu sync.Mutex // also serialises the calls of tell
	// recent has the consoles that lag, and says whether the output has held them up since the previous look.
	recent map[*console]bool
}

// newLags accepts nil for tell.
func newLags(tell func(gap error)) *lags {
	if tell == nil {
		tell = func(error) {}
	}
	return &lags{tell: tell, recent: map[*console]bool{}}
}

func (l *lags) note(c *console) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.recent) == 0 {
		l.tell(errLag)
	}
	l.recent[c] = true
}

// age is for each look at which a console has an open stream to a node that answers. It has caught up if its output has
// not held it up since the previous one.
func (l *lags) age(c *console) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.recent[c] {
		l.recent[c] = false
	} else if c.flow.writing.Load() == 0 {
		l.remove(c)
	}
}

func (l *lags) has(c *console) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, lags := l.recent[c]
	return lags
}

// forget is for a console that has been read to its end, or whose gap has been noted.
func (l *lags) forget(c *console) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.remove(c)
}

func (l *lags) remove(c *console) {
	before := len(l.recent)
	if delete(l.recent, c); before == 1 && len(l.recent) == 0 {
		l.tell(nil)
	}
}

// pace measures how a console is held up.
type pace struct {
	debt  time.Duration // spent in writing, less that spent in waiting for more
	ended time.Time     // the previous piece
}

// addTimed is add, but notes a lag as soon as the debt is too high, because the output may block for ever.
func (c *console) addTimed(data []byte) {
	p, begun, noted := &c.pace, time.Now(), make(chan struct{})
	p.debt = max(0, p.debt-begun.Sub(p.ended))
	alarm := time.AfterFunc(lagTolerance-p.debt, func() {
		defer close(noted)
		c.lags.note(c)
	})
	c.add(data)
	p.ended = time.Now()
	p.debt = min(lagTolerance, p.debt+p.ended.Sub(begun))
	if !alarm.Stop() {
		<-noted
		c.lags.note(c) // it has lasted until now
	}
}
