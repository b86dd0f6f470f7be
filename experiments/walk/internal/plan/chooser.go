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
}

// Move is a step, and what happens beside it.
type Move struct {
	Step   string
	Beside []string
	Seed   uint64 // for all choices within the move
}

func (m Move) String() string { return strings.Join(append([]string{m.Step}, m.Beside...), " + ") }

// Chooser draws the moves of a seed.
type Chooser struct {
	Off []string // the steps that this seed never takes

	rand    *rand.Rand
	options []Option
	// The shares of work that are disturbed, and that overlap other work.
	disturbed, overlapped float64
}

// NewChooser switches a random part of the options off, and favours some of the rest. A few steps then meet each other
// often, which they would not among all (swarm testing). One option must be staple work.
func NewChooser(seed uint64, options []Option) *Chooser {
	r := rand.New(rand.NewPCG(seed, movesStream))
	c := &Chooser{rand: r, disturbed: Pick(r, 0.15, 0.3, 0.45), overlapped: Pick(r, 0.1, 0.2, 0.4)}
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
	step, _ := c.draw(Work, Fault, Solo)
	if step.Role == Fault { // a fault finds more beside work than alone
		step, _ = c.draw(Work, Fault, Solo)
	}
	m := Move{Step: step.Name, Seed: c.rand.Uint64()}
	add := func(share float64, roles ...Role) {
		if o, ok := c.draw(roles...); ok && step.Role == Work && c.rand.Float64() < share {
			m.Beside = append(m.Beside, o.Name)
		}
	}
	add(c.overlapped, Work)
	add(c.disturbed, Fault, Rider)
	return m
}

func (c *Chooser) draw(roles ...Role) (chosen Option, ok bool) {
	total := 0
	for _, o := range c.options {
		if slices.Contains(roles, o.Role) {
			if total += o.Weight; c.rand.IntN(total) < o.Weight {
				chosen = o
			}
		}
	}
	return chosen, total > 0
}
