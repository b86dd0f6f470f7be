package disk

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"

	"golang.org/x/sys/unix"

	"fermata/vmm"
)

// Sample lets Fail strike only some reads and writes, and no other requests. The zero Sample strikes all requests.
//
// blkdebug has no random numbers, but a state machine. So the choice is made beforehand, with a state for each request.
type Sample struct {
	Skip        uint64  // so many pass first
	Count       uint64  // so many fail; 0: no limit, and the choice repeats after at most maxStates requests
	Probability float64 // the share of the requests that fail until then; 0 means 1
	Seed        uint64
}

const (
	// maxStates keeps short the time for which QEMU reads the rules, which grows with their square.
	maxStates = 512
	// usualCycle is the number of requests after which a choice repeats, unless that is too few for one error.
	usualCycle = 200
)

func (s Sample) share() float64 { return cmp.Or(s.Probability, 1) }

func (s Sample) all() bool { return s.Skip == 0 && s.Count == 0 && s.share() == 1 }

// window returns among how many requests after Skip how many fail.
func (s Sample) window() (requests, errors float64) {
	switch {
	case s.Count > 0:
		errors = float64(s.Count)
	case s.share() < 1:
		errors = math.Floor(s.share() * min(usualCycle, maxStates-1-float64(s.Skip)))
	}
	errors = max(errors, 1)
	return math.Round(errors / s.share()), errors
}

func (s Sample) check(io IO) error {
	switch requests, _ := s.window(); {
	case s.all():
	case io == Flushes:
		return fmt.Errorf("%w: QEMU can fail all flushes, but not only some", vmm.ErrUnsupported)
	case !(s.share() > 0 && s.share() <= 1) || float64(s.Skip)+requests >= maxStates:
		return fmt.Errorf("%w: errors can be chosen only among %d requests", vmm.ErrUnsupported, maxStates-1)
	}
	return nil
}

// choose says of each request whether it fails. After the last one, the choice continues at index again.
func (s Sample) choose() (fails []bool, again int) {
	requests, errors := s.window()
	fails = make([]bool, int(s.Skip)+int(requests))
	for _, i := range rand.New(rand.NewPCG(s.Seed, 0)).Perm(int(requests))[:int(errors)] {
		fails[int(s.Skip)+i] = true
	}
	if s.Count > 0 {
		return append(fails, false), len(fails)
	}
	return fails, int(s.Skip)
}

// stateRule is BlkdebugSetStateOptions in qapi/block-core.json.
type stateRule struct {
	Event string `json:"event"`
	State int    `json:"state"`
	Next  int    `json:"new_state"`
}

// rules returns the state machine, whose states count from 1. The raw node above blkdebug announces each read and write
// by an event. An error stays in force until a rule replaces it, so one with errno 0 follows (block/blkdebug.c).
func (s Sample) rules(io IO) (errors []errorRule, states []stateRule) {
	fails, again := s.choose()
	last := len(fails) - 1
	for _, t := range []IO{Reads, Writes} {
		for i := 0; i <= last && io.selects(t); i++ {
			rule, next := errorRule{Event: string(t) + "_aio", Type: string(t), State: i + 1}, i+1
			if fails[i] {
				rule.Errno = unix.EIO
			}
			if fails[i] || i > 0 && fails[i-1] || i == again && fails[last] {
				errors = append(errors, rule)
			}
			if i == last {
				next = again
			}
			states = append(states, stateRule{Event: rule.Event, State: i + 1, Next: next + 1})
		}
	}
	return errors, states
}
