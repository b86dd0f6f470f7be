// Package pacer throttles background work while guests lack processors. It measures the run-queue
// delay of the guests' threads: how long they are ready to run, but wait for a processor.
package pacer

import (
	"sync"
	"time"
)

// Pacer runs background work, which comes in pieces of a few milliseconds. While a thread of a guest
// waits too long for a processor, the Pacer runs one piece at a time and rests after each. It delays
// nothing on a node with idle processors.
//
// Concurrency: safe for use by several goroutines.
type Pacer struct {
	off bool // see Off; immutable

	starved func() (share float64, ok bool) // runDelay.starved, except in tests; guarded by mu
	now     func() time.Time
	sleep   func(time.Duration)

	turn sync.Mutex // held during a piece of work and its rest while processors are short

	mu    sync.Mutex
	short time.Time // until when processors count as short; guarded by mu
}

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
	return newPacer((&runDelay{processes: processes}).starved)
}

// Off returns a Pacer that runs all work at once and with the usual priority.
func Off() *Pacer { return &Pacer{off: true} }

func newPacer(starved func() (float64, bool)) *Pacer {
	return &Pacer{starved: starved, now: time.Now, sleep: time.Sleep}
}

// Do runs a piece of work in the background (see Background) and returns its error. If guests lack
// processors, it then rests for half as long as the work took, unless hurry reports that a guest is
// waiting for more of this work.
func (p *Pacer) Do(hurry func() bool, work func() error) error {
	if p.off {
		return work()
	}
	if !p.isShort() {
		return Background(work)
	}
	p.turn.Lock()
	defer p.turn.Unlock()
	begun := p.now()
	if err := Background(work); err != nil {
		return err
	}
	p.rest(min(p.now().Sub(begun)/2, longestRest), hurry)
	return nil
}

// Beside runs a piece of work that no guest waits for. It is otherwise like Do.
func (p *Pacer) Beside(work func() error) error {
	return p.Do(func() bool { return false }, work)
}

// Spare runs a piece of work that may never be needed. If guests lack processors, it all but stands still.
func (p *Pacer) Spare(work func() error) error {
	err := p.Beside(work)
	if err == nil && !p.off && p.isShort() {
		p.sleep(spareRest) // without the turn, which rounds need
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
	for begun, calm := p.now(), 0; calm < calmLooks && p.now().Sub(begun) < catchUp && !hurry(); {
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
		p.sleep(min(left, restSlice))
	}
}

// look measures how long guests wait for processors, and remembers if that is too long.
func (p *Pacer) look() (share float64, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if share, ok = p.starved(); ok && share > starvedShare {
		p.short = p.now().Add(shortFor)
	}
	return share, ok
}

// isShort reports whether guests have lacked processors recently.
func (p *Pacer) isShort() bool {
	p.look()
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.now().Before(p.short)
}
