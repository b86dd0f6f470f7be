// Package plan derives the settings and the moves of a walk from its seed alone, so that a seed repeats them whatever
// becomes of each move.
package plan

import (
	"math/rand/v2"
	"slices"
	"strings"
)

// The random streams of a seed.
const (
	settingsStream = iota + 1
	movesStream
	containerStream
)

// Role says how a step combines with others.
type Role int

// The roles.
const (
	Work  Role = iota // an operator's or a guest's; may be disturbed, and may overlap other work
	Fault             // happens alone, or disturbs work
	Rider             // only disturbs work
	Solo              // happens alone
)

// Option is a step that a Chooser may choose.
type Option struct {
	Name   string
	Role   Role
	Weight int  // relative to the others
	Staple bool // no seed switches it off, because little can be found without it

	Claims   bool // it takes the cluster for itself
	Saves    bool // it makes a checkpoint
	Reveals  bool // it relies on what earlier steps have left
	Subjects uint // a bit for each part of the installation that it works on
}

// Move is a step, and what happens beside it.
type Move struct {
	Step   string
	Beside []string
	Seed   uint64   // for all choices within the move
	Wishes []string // words of the choices that its steps prefer
	Sequel bool     // it works on the cluster of the move before
}

func (m Move) String() string { return strings.Join(append([]string{m.Step}, m.Beside...), " + ") }

// Script returns the moves with these names, such as "checkpoint+failpoint:after-stop:error". Wishes follow the colons.
// The seed decides the other choices within the moves.
func Script(seed uint64, names []string) (moves []Move) {
	r := rand.New(rand.NewPCG(seed, movesStream))
	for _, name := range names {
		parts := strings.Split(strings.TrimSpace(name), ":")
		steps := strings.Split(parts[0], "+")
		moves = append(moves, Move{Step: steps[0], Beside: steps[1:], Wishes: parts[1:], Seed: r.Uint64()})
	}
	return moves
}

// Prefer is Pick, unless a choice equals a wish or else contains one.
func Prefer[T ~string](r *rand.Rand, wishes []string, choices ...T) T {
	drawn := Pick(r, choices...)
	for _, fits := range []func(choice, wish string) bool{strings.EqualFold, strings.Contains} {
		for _, wish := range wishes {
			if i := slices.IndexFunc(choices, func(c T) bool { return fits(string(c), wish) }); i >= 0 {
				return choices[i]
			}
		}
	}
	return drawn
}

// Chooser draws the moves of a seed.
type Chooser struct {
	Off []string // the steps that this seed never takes

	rand    *rand.Rand
	options []Option
	// The shares of work that are disturbed, and that overlap other work.
	disturbed, overlapped float64
	sequels               []string // the next steps
}

// NewChooser switches a random part of the options off, and favours some of the rest. A few steps then meet each other
// often, which they would not among all (swarm testing). One option must be staple work.
func NewChooser(seed uint64, options []Option) *Chooser {
	r := rand.New(rand.NewPCG(seed, movesStream))
	c := &Chooser{rand: r, disturbed: Pick(r, 0.3, 0.5, 0.7), overlapped: Pick(r, 0.15, 0.3, 0.4)}
	on := Pick(r, 0.4, 0.6, 0.8)
	for _, o := range options {
		if o.Weight *= Pick(r, 1, 1, 3); r.Float64() < on || o.Staple {
			c.options = append(c.options, o)
		} else {
			c.Off = append(c.Off, o.Name)
		}
	}
	return c
}

// Next returns the next move.
func (c *Chooser) Next() Move {
	if len(c.sequels) > 0 {
		m := Move{Step: c.sequels[0], Seed: c.rand.Uint64(), Sequel: true}
		c.sequels = c.sequels[1:]
		return m
	}
	step, _ := c.draw(func(o Option) int {
		return when(o.Role != Rider, 1) + when(o.Role == Work && !o.Reveals || o.Role == Solo, 2)
	})
	m := Move{Step: step.Name, Seed: c.rand.Uint64()}
	add := func(share float64, roles ...Role) {
		o, ok := c.draw(func(o Option) int { return when(slices.Contains(roles, o.Role), affinity(step, o)) })
		if ok && step.Role == Work && c.rand.Float64() < share {
			m.Beside = append(m.Beside, o.Name)
		}
	}
	add(c.overlapped*float64(1+when(!step.Claims, 1)), Work)
	add(c.disturbed/float64(1+len(m.Beside)), Fault, Rider)
	if len(m.Beside) > 0 || step.Role != Work {
		c.planSequels(step)
	}
	return m
}

// planSequels follows up a disturbed step. What it has left behind shows only if something relies on it before the next
// checkpoint.
func (c *Chooser) planSequels(step Option) {
	for _, i := range c.rand.Perm(len(c.options)) {
		if o := c.options[i]; o.Reveals && c.rand.IntN(8) < 1+when(step.Saves, 5) {
			c.sequels = append(c.sequels, o.Name)
		}
	}
}

// affinity says how much two steps have to do with each other.
func affinity(a, b Option) int {
	switch {
	case a.Claims && b.Claims, a.Name == b.Name: // one just refuses the other, or waits
		return 1
	case a.Subjects&b.Subjects != 0:
		return 32
	}
	return 4
}

func when(condition bool, n int) int {
	if condition {
		return n
	}
	return 0
}

// draw chooses an option by its weight times a factor.
func (c *Chooser) draw(factor func(Option) int) (chosen Option, ok bool) {
	total := 0
	for _, o := range c.options {
		weight := o.Weight * factor(o)
		if total += weight; weight > 0 && c.rand.IntN(total) < weight {
			chosen = o
		}
	}
	return chosen, total > 0
}
