package tiers

import (
	"errors"
	"time"

	"fermata/experiments/sim/timeline"
)

// The classes of errors on which decisions depend.
var (
	errSilent  = errors.New("a node does not answer")
	errCorrupt = errors.New("there is no intact copy")
	errFull    = errors.New("a tier is full")
	errNoBase  = errors.New("the guests have no stable checkpoint to build on")
)

// killed unwinds a process.
type killed struct{}

func always() bool { return true }

// spawn adds a process that dies in its sleep once alive returns false. Its deferred calls still run.
func (w *world) spawn(alive func() bool, body func()) {
	w.Spawn(func(yield timeline.Sleeper) {
		defer func() {
			if cause := recover(); cause != nil && cause != (killed{}) {
				panic(cause)
			}
		}()
		w.sleep = func(d time.Duration) {
			mine := w.sleep
			if !yield(d) || !alive() {
				panic(killed{})
			}
			w.sleep = mine
		}
		if alive() {
			body()
		}
	})
}

// every adds a process that repeats some work, with random pauses.
func (w *world) every(most time.Duration, alive func() bool, work func()) {
	w.spawn(alive, func() {
		for {
			w.pause(most)
			work()
		}
	})
}

func (w *world) some(most time.Duration) time.Duration {
	return 1 + time.Duration(w.rng.Int64N(int64(most)))
}

func (w *world) pause(most time.Duration) { w.sleep(w.some(most)) }

func (w *world) await(is func() bool) {
	for !is() {
		w.pause(2 * hop)
	}
}

// ask has the agent of a node do some work, which goes on if the caller dies or gives up. answer waits for it.
func (n *node) ask(work func() error) (answer func() error) {
	agent, ended, err := n.agent, !n.answers(), errSilent
	alive := func() bool { return n.agent == agent }
	if !ended {
		n.w.spawn(alive, func() {
			n.w.pause(hop)
			err, ended = work(), true
		})
	}
	return func() error {
		n.w.await(func() bool { return ended || !alive() || !n.answers() })
		return err
	}
}

// askAll has several nodes work at the same time, and waits for all.
func askAll(nodes []*node, work func(*node) error) (err error) {
	var answers []func() error
	for _, n := range nodes {
		answers = append(answers, n.ask(func() error { return work(n) }))
	}
	for _, answer := range answers {
		err = errors.Join(err, answer())
	}
	return err
}
