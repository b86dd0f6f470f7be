package harness

import (
	"maps"
	"time"

	"fermata/cmd/internal/container/pid1/testimony"
	"fermata/protocol/text"
)

// guest is what a session knows of one, across its boots.
type guest struct {
	name     string
	ledger   ledger
	commands []testimony.Command
	problems []string

	talk    *talk // nil: there is none, or it has brought no status yet
	silence error // why the last one has ended
	ended   bool
	booted  bool // during this session
	orders  int
	obeyed  bool                      // the last order to all guests
	starts  map[int]testimony.Command // that it has not confirmed, by order
	status  *testimony.Status         // the last one
	work    map[testimony.Command]*work
}

// work is what a command has done in a guest during this session.
type work struct {
	testimony.Tally
	from, to time.Time // of the first and the last change
}

func newGuest(name string) *guest {
	return &guest{name: name, starts: map[int]testimony.Command{}, work: map[testimony.Command]*work{}}
}

func (g *guest) why() string {
	if g.silence == nil {
		return ""
	}
	return ": " + text.Shown(text.OneLine(g.silence))
}

// ready reports whether the guest can take an order to start a command.
func (g *guest) ready() bool { return g.talk != nil && !g.status.Down && !g.ended }

// order returns the number of the order. There must be a talk.
func (g *guest) order(o testimony.Order) int {
	g.orders++
	if o.Number = g.orders; o.Start != "" {
		g.starts[o.Number] = o.Start
	}
	g.talk.unsent = append(g.talk.unsent, o)
	return o.Number
}

// hear takes in a status.
func (g *guest) hear(t *talk, s testimony.Status, now time.Time) {
	for _, r := range s.Records {
		g.ledger.enter(testimony.Place{Boot: s.Boot, Index: t.records}, r, now)
		t.records++
	}
	if len(s.Commands)+len(s.Problems) > 0 {
		g.commands, g.problems = s.Commands, s.Problems
	}
	before := map[testimony.Command]testimony.Tally{}
	switch {
	case g.status == nil: // what has ended before the checkpoint is no work of this trial
		for c, n := range s.Runs {
			before[c] = testimony.Tally{Ended: n.Ended, Killed: n.Killed}
		}
	case g.status.Boot == s.Boot:
		before = g.status.Runs
	default:
		g.booted = true
		for _, w := range g.work {
			w.Running, w.Killed = 0, w.Killed+w.Running
		}
		for _, c := range g.starts { // they may have begun
			g.count(c, testimony.Tally{Killed: 1}, now)
		}
	}
	for c, n := range s.Runs {
		if b := before[c]; n != b {
			g.count(c, n.Plus(testimony.Tally{Running: -b.Running, Ended: -b.Ended, Killed: -b.Killed}), now)
		}
	}
	maps.DeleteFunc(g.starts, func(number int, _ testimony.Command) bool { return g.talk != t || number <= s.Done })
	g.talk, g.status, t.done = t, &s, s.Done
}

func (g *guest) count(c testimony.Command, more testimony.Tally, now time.Time) {
	if g.work[c] == nil {
		g.work[c] = &work{from: now}
	}
	g.work[c].Tally, g.work[c].to = g.work[c].Plus(more), now
}

// choice selects test commands.
type choice func(testimony.Command) bool

// tally sums up some commands in some guests. One that is about to start counts as running.
func tally(which choice, guests ...*guest) (sum testimony.Tally) {
	for _, g := range guests {
		var n testimony.Tally
		for c, w := range g.work {
			if which(c) {
				n = n.Plus(w.Tally)
			}
		}
		for _, c := range g.starts {
			if which(c) {
				n.Running++
			}
		}
		if g.ended {
			n.Running, n.Killed = 0, n.Killed+n.Running
		}
		sum = sum.Plus(n)
	}
	return sum
}
