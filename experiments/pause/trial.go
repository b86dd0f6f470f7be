package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"fermata/experiments/labrun"
	"fermata/protocol/wait"
)

// Names of the methods in the result.
const (
	stopAndCopy     = "stop-and-copy"             // QEMU: stop, migrate to a file, cont
	background      = "background-snapshot"       // QEMU: migrate with this capability
	backgroundNewer = "background-snapshot-newer" // the same with a newer QEMU
	fermataStop     = "fermata-stop"              // memory copied during the pause, empty repository
	fermataFirst    = "fermata-live-first"        // all memory read live, empty repository
	fermataNext     = "fermata-live-next"         // live, after an earlier checkpoint
	fermataIdle     = "fermata-live-idle"         // the same for a guest that writes next to nothing
)

// taken holds the measurements of one checkpoint.
type taken struct {
	method string
	qemu   string // version

	pause     time.Duration
	pauseFrom string // how it was measured
	parts     map[string]time.Duration
	details   map[string]float64 // other values that the agent reported, by their names in `checkpoint -o json`

	silence       time.Duration // longest silence of the console between command and durability; 0 for idle guests
	silenceBefore time.Duration // longest silence before the command, which shows the error of this measure
	durable       time.Duration // time from the command until the checkpoint is durable
	command       time.Duration // run time of the command line tool; 0 if none is used

	nonZeroBytes uint64
	storedBytes  uint64

	cpu     time.Duration // processor time from the command until durable, including the guest's own work
	loadCPU float64       // number of processors used before the command

	before, during, after float64 // bytes per second that the load wrote, by the host's clock
}

// subject is a way to take checkpoints of a guest.
type subject struct {
	name string

	// trial boots a guest, takes n checkpoints of it with each of the subject's methods,
	// and cleans up.
	trial func(ctx context.Context, g guest, n int) ([]taken, error)

	idle bool // uses the idle guest
}

// site holds what is needed to watch a running guest.
type site struct {
	guest   guest
	console console
	pids    []int // all processes that take part in a checkpoint, including the guest's
}

// Limits of the random rest between two checkpoints. It is random so that checkpoints do not
// fall into step with periodic work in the guest.
const (
	restLeast = 700 * time.Millisecond
	restMost  = 2 * time.Second
)

// afterLength is the time for which the load is watched after a checkpoint.
const afterLength = 500 * time.Millisecond

// measure takes n checkpoints of one guest. Before each, it calls prepare, which is not
// measured, and watches the guest for a while without a checkpoint.
func (s site) measure(ctx context.Context, n int, prepare func(context.Context) error, take func(context.Context) (taken, error)) ([]taken, error) {
	var all []taken
	for range n {
		if err := prepare(ctx); err != nil {
			return nil, err
		}
		t, err := s.one(ctx, take)
		if err != nil {
			return nil, err
		}
		all = append(all, t)
	}
	return all, nil
}

// moment describes the progress of a guest at one time.
type moment struct {
	at      time.Time
	written uint64 // bytes that the load has written
	cpu     time.Duration
}

func (s site) now() (moment, error) {
	account, err := labrun.Load(s.console.path)
	if err != nil {
		return moment{}, err
	}
	if account == nil {
		return moment{}, errors.New("the guest's load has printed no report")
	}
	cpu, err := labrun.CPUTime(s.pids)
	const pageBytes = 4 << 10
	return moment{at: time.Now(), written: account.Written * pageBytes, cpu: cpu}, err
}

// rate returns how many bytes per second the load wrote between m and later.
func (m moment) rate(later moment) float64 {
	return float64(later.written-m.written) / later.at.Sub(m.at).Seconds()
}

// one takes one checkpoint and watches the guest before, during and after it.
func (s site) one(ctx context.Context, take func(context.Context) (taken, error)) (taken, error) {
	idle, err := s.now()
	if err != nil {
		return taken{}, err
	}
	ear := s.console.listen(ctx)
	slept := wait.For(ctx, restLeast+rand.N(restMost-restLeast))
	silenceBefore, err := ear.end()
	if err := errors.Join(slept, err); err != nil {
		return taken{}, err
	}
	begun, err := s.now()
	if err != nil {
		return taken{}, err
	}
	ear = s.console.listen(ctx)
	t, failed := take(ctx)
	silence, err := ear.end()
	if err := errors.Join(failed, err); err != nil {
		return taken{}, err
	}
	ended, err := s.now()
	if err != nil {
		return taken{}, err
	}
	if err := wait.For(ctx, afterLength); err != nil {
		return taken{}, err
	}
	after, err := s.now()
	if err != nil {
		return taken{}, err
	}
	if !s.guest.idle {
		t.silence, t.silenceBefore = silence, silenceBefore
		t.before, t.during, t.after = idle.rate(begun), begun.rate(ended), ended.rate(after)
	}
	t.cpu = ended.cpu - begun.cpu
	t.loadCPU = (begun.cpu - idle.cpu).Seconds() / begun.at.Sub(idle.at).Seconds()
	return t, nil
}

// shares distributes n checkpoints over boots as evenly as possible.
func shares(n, boots int) []int {
	boots = min(n, boots)
	all := make([]int, boots)
	for i := range all {
		all[i] = n*(i+1)/boots - n*i/boots
	}
	return all
}

// pair holds the busy and the idle guest of one size.
type pair struct{ busy, idle guest }

// repeat runs every subject at every size until each method has taken n checkpoints. In each
// round, every subject boots one guest of each size. The subjects take turns, and each round
// begins with another one, so that drift and disturbances affect all of them alike.
func repeat(ctx context.Context, n, boots int, all []pair, subjects []subject, note func(format string, args ...any)) (map[size][]taken, error) {
	out := map[size][]taken{}
	for round, share := range shares(n, boots) {
		for _, p := range all {
			for i := range subjects {
				s := subjects[(round+i)%len(subjects)]
				g := p.busy
				if s.idle {
					g = p.idle
				}
				note("round %d of %d, %s: booting for %s", round+1, min(n, boots), g.memory, s.name)
				results, err := s.trial(ctx, g, share)
				if err != nil {
					return nil, fmt.Errorf("%s at %s, round %d: %w", s.name, g.memory, round+1, err)
				}
				for _, t := range results {
					note("  %s paused %.1f ms, silent %.0f ms (%.0f before), durable after %.0f ms", t.method,
						t.pause.Seconds()*1e3, t.silence.Seconds()*1e3, t.silenceBefore.Seconds()*1e3, t.durable.Seconds()*1e3)
				}
				out[g.memory] = append(out[g.memory], results...)
			}
		}
	}
	return out, nil
}
