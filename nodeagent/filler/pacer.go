package filler

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"fermata/protocol/wait"
)

// Pace is the agent's wish for the speed of the background.
type Pace string

const (
	Normal Pace = ""      // give way while guests wait for data
	Yield  Pace = "yield" // give way, because the agent is creating guests
	Hurry  Pace = "hurry" // no rests and no limit, because a checkpoint waits
)

const (
	// paceLasts is how long the background gives way after a guest has waited for data, and how long
	// Hurry is valid.
	paceLasts = 3 * time.Second
	// yieldLasts is how long Yield is valid. A new guest needs the processors and the repository for its
	// boot, although it may read nothing for seconds.
	yieldLasts = 30 * time.Second
	// While it gives way, the background rests restFactor times as long as its last piece took, but at
	// most longestRest. So it takes a twentieth of the bandwidth, and still ends.
	restFactor  = 19
	longestRest = time.Second
	// restPoll is the interval at which the background checks whether its rest is over.
	restPoll = 10 * time.Millisecond
)

// pacer lets the background of all files fetch one piece at a time.
//
// Concurrency: safe for use by several goroutines.
type pacer struct {
	manner // immutable

	turn         *semaphore.Weighted // weight 1
	begun, ended time.Time           // of the last piece; guarded by turn

	mu                       sync.Mutex
	bytesPerSecond           int64     // guarded by mu
	demand, yielded, hurried time.Time // of the last demand, Yield and Hurry; guarded by mu
}

// manner says for how long and how far the background gives way; see the constants.
type manner struct {
	demandLasts, yieldLasts, longestRest time.Duration
	restFactor                           time.Duration
}

func newPacer() *pacer { return pacerWith(manner{paceLasts, yieldLasts, longestRest, restFactor}) }

// newMemoryPacer returns a pacer that gives way only briefly. A guest will touch most of its memory, each fault stops a
// whole vCPU, and a command may be waiting for the end.
func newMemoryPacer() *pacer {
	const briefly = 100 * time.Millisecond
	return pacerWith(manner{demandLasts: briefly, yieldLasts: briefly, longestRest: briefly, restFactor: 3})
}

func pacerWith(m manner) *pacer {
	now := time.Now()
	return &pacer{manner: m, turn: semaphore.NewWeighted(1), begun: now, ended: now}
}

func (p *pacer) configure(s Settings) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.bytesPerSecond, p.hurried = s.BytesPerSecond, time.Time{}
	switch s.Pace {
	case Yield:
		p.yielded = time.Now()
	case Hurry:
		p.hurried = time.Now()
	}
}

// noteDemand records that a guest waits for data.
func (p *pacer) noteDemand() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.demand = time.Now()
}

// Pace implements lazyfile.Source.
func (p *pacer) Pace(ctx context.Context, bytes int64, work func()) {
	if p.turn.Acquire(ctx, 1) != nil {
		return
	}
	defer p.turn.Release(1)
	for rest := p.rest(time.Now(), bytes); rest > 0; rest = p.rest(time.Now(), bytes) {
		if wait.For(ctx, min(rest, restPoll)) != nil {
			return
		}
	}
	p.begun = time.Now()
	work()
	p.ended = time.Now()
}

// rest returns how long the next piece must still wait.
//
// Preconditions: the caller has the turn.
func (p *pacer) rest(now time.Time, bytes int64) (rest time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Sub(p.hurried) < paceLasts {
		return 0
	}
	if p.bytesPerSecond > 0 {
		rest = time.Duration(bytes)*time.Second/time.Duration(p.bytesPerSecond) - now.Sub(p.begun)
	}
	if now.Sub(p.demand) < p.demandLasts || now.Sub(p.yielded) < p.yieldLasts {
		rest = max(rest, min(p.restFactor*p.ended.Sub(p.begun), p.longestRest)-now.Sub(p.ended))
	}
	return max(rest, 0)
}
