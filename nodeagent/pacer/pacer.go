// Package pacer fits background work into the processors that guests leave idle. It measures what the guests' threads
// use, and their run-queue delay: how long they are ready to run, but wait for a processor.
package pacer

import (
	"math"
	"sync"
	"time"
)

// Pacer runs background work, which comes in pieces of a few milliseconds. It runs one piece at a time for each idle
// processor, but at least one for every eight processors. While a thread of a guest waits too long for a processor and
// none is idle, it rests after each piece. It holds nothing back for which a guest waits.
//
// Concurrency: safe for use by several goroutines.
type Pacer struct {
	off    bool // see Off; immutable
	online int  // processors of the node, also those that the agent may not use; immutable

	measure func() (load, bool) // runDelay.measure, except in tests; guarded by mu

	turn  chan struct{} // holds a token while the next piece waits for a place
	freed chan struct{} // wakes that piece

	mu      sync.Mutex
	load    load      // at the last look; guarded by mu
	short   time.Time // until when processors count as short; guarded by mu
	running int       // pieces that have a place; guarded by mu
}

const (
	// leastShare is the number of processors for which one piece runs, however busy they are.
	leastShare = 8
	// slightUse is how much of a processor guests may use without its counting as busy.
	slightUse = 0.25
	// longestPiece is how long a piece keeps its place. One that takes longer waits for storage, and must not hold up
	// the rounds that use other storage.
	longestPiece = 100 * time.Millisecond
)

// These are limits for the share of time that the most delayed guest thread waits for a processor.
// Without background work, it is 0.05 to 0.15 for two busy guests on two processors, and less than
// 0.01 for a guest beside an idle processor.
const (
	// starvedShare is more than guests cause each other.
	starvedShare = 0.15
	// easyShare is the share on a node with idle processors.
	easyShare = 0.03
)

const (
	// shortFor is how long processors count as short after a guest was starved. That is the time
	// of several pieces of work.
	shortFor = 50 * time.Millisecond
	// restSlice bounds how long a rest continues after a guest has begun to wait for the work.
	restSlice = 2 * time.Millisecond
	// longestRest bounds a rest after a long piece of work.
	longestRest = 20 * time.Millisecond
	// spareRest is the rest after a piece of work that can wait: about twenty times its length.
	spareRest = 100 * time.Millisecond
	// catchUp bounds the rest after a cut. It is about three pauses on a busy node.
	catchUp = 100 * time.Millisecond
	// calmLooks is the number of successive looks without a starved guest after which guests have
	// caught up.
	calmLooks = 3
)

// New returns a Pacer for the guests whose process IDs processes returns.
func New(processes func() []int) *Pacer {
	return newPacer(onlineProcessors(), (&runDelay{processes: processes}).measure)
}

// Off returns a Pacer that runs all work at once and with the usual priority.
func Off() *Pacer { return &Pacer{off: true} }

func newPacer(processors int, measure func() (load, bool)) *Pacer {
	return &Pacer{online: processors, measure: measure, turn: make(chan struct{}, 1), freed: make(chan struct{}, 1)}
}

// Do runs a piece of work in the background (see Background) and returns its error. If guests lack
// processors, it then rests for half as long as the work took, unless hurry reports that a guest is
// waiting for more of this work.
func (p *Pacer) Do(hurry func() bool, work func() error) error {
	if p.off {
		return work()
	}
	rests := p.enter(hurry)
	leave := sync.OnceFunc(p.leave)
	defer leave()
	defer time.AfterFunc(longestPiece, leave).Stop()
	begun := time.Now()
	if err := Background(work); err != nil || !rests {
		return err
	}
	p.rest(min(time.Since(begun)/2, longestRest), hurry)
	return nil
}

// enter waits for a place, and reports whether the piece has to rest afterwards.
func (p *Pacer) enter(hurry func() bool) (rests bool) {
	urgent := !p.awaitTurn(hurry)
	if !urgent {
		defer func() { <-p.turn }()
	}
	for ; ; urgent = hurry() {
		if entered, rests := p.tryEnter(urgent); entered {
			return rests
		}
		select {
		case <-p.freed:
		case <-time.After(restSlice):
		}
	}
}

// awaitTurn returns false if hurry is true first. Only the piece whose turn it is has to look often.
func (p *Pacer) awaitTurn(hurry func() bool) bool {
	for !hurry() {
		select {
		case p.turn <- struct{}{}:
			return true
		case <-time.After(lookEvery):
		}
	}
	return false
}

func (p *Pacer) tryEnter(urgent bool) (entered, rests bool) {
	short := p.isShort()
	p.mu.Lock()
	defer p.mu.Unlock()
	idle := p.online - int(math.Ceil(p.load.wanted-slightUse))
	if short { // other programs may have the processors that guests do not use
		idle = min(idle, p.online-p.load.others)
	}
	if entered = urgent || p.running < max(idle, (p.online+leastShare-1)/leastShare); entered {
		p.running++
	}
	return entered, short && idle <= 0
}

func (p *Pacer) leave() {
	p.mu.Lock()
	p.running--
	p.mu.Unlock()
	select {
	case p.freed <- struct{}{}:
	default:
	}
}

// Beside runs a piece of work that no guest waits for. It is otherwise like Do.
func (p *Pacer) Beside(work func() error) error {
	return p.Do(func() bool { return false }, work)
}

// Spare runs a piece of work that may never be needed. If guests lack processors, it all but stands still.
func (p *Pacer) Spare(work func() error) error {
	err := p.Beside(work)
	if err == nil && !p.off && p.isShort() {
		time.Sleep(spareRest) // without a place, which rounds need
	}
	return err
}

// LetCatchUp is called after a cut, before the first piece of work. It waits until guests have caught
// up with their pause, but no longer than catchUp, and not while hurry returns true. On a node
// with idle processors, it returns at once.
func (p *Pacer) LetCatchUp(hurry func() bool) {
	if p.off {
		return
	}
	for begun, calm := time.Now(), 0; calm < calmLooks && time.Since(begun) < catchUp && !hurry(); {
		switch share, ok := p.look(); {
		case ok && share < easyShare:
			return
		case ok && share > starvedShare:
			calm = 0
		case ok:
			calm++
		}
		p.rest(lookEvery, hurry)
	}
}

func (p *Pacer) rest(left time.Duration, hurry func() bool) {
	for ; left > 0 && !hurry(); left -= restSlice {
		time.Sleep(min(left, restSlice))
	}
}

// look measures how long guests wait for processors, and remembers if that is too long.
func (p *Pacer) look() (share float64, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now, ok := p.measure()
	if !ok {
		return 0, false
	}
	now.others -= p.running
	if p.load = now; now.starved > starvedShare {
		p.short = time.Now().Add(shortFor)
	}
	return now.starved, true
}

// isShort reports whether guests have lacked processors recently.
func (p *Pacer) isShort() bool {
	p.look()
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Now().Before(p.short)
}
