package model

import (
	"slices"
	"time"
)

// Copy is one QEMU process of a guest. Its own monitor reports these facts.
type Copy struct {
	Cluster, Guest, Node string
	Life                 Span      // without an end while it exists; the news of its end may be late
	Runs                 []Span    // in order; the last has no end unless the guest was paused
	Ran                  time.Time // the latest moment at which it is known to have run
}

// Note adds that the guest was resumed or paused.
func (c *Copy) Note(runs bool, at time.Time) {
	if c.open() && !runs {
		c.Runs[len(c.Runs)-1].To = at
	} else if !c.open() && runs {
		c.Runs = append(c.Runs, Span{From: at})
	}
	c.Ran = later(c.Ran, at)
}

// Confirm adds that the guest has run at some moment since it was asked.
func (c *Copy) Confirm(asked time.Time) {
	if c.Runs == nil {
		c.Note(true, asked)
	}
	c.Ran = later(c.Ran, asked)
}

func (c Copy) open() bool { return len(c.Runs) > 0 && c.Runs[len(c.Runs)-1].To.IsZero() }

// Running reports whether the guest runs now.
func (c Copy) Running() bool { return c.open() && c.Life.To.IsZero() }

// Standing reports whether the QEMU exists, but its guest does not run.
func (c Copy) Standing() bool { return !c.open() && c.Life.To.IsZero() }

// IsTwin reports whether two QEMUs hold the same guest.
func (c Copy) IsTwin(o Copy) bool { return c.Cluster == o.Cluster && c.Guest == o.Guest }

// judgeCopies checks that no guest has run after a newer copy of it, unless its node could not be told to end it.
func judgeCopies(t Turn) error {
	for _, old := range t.Copies {
		if slices.Contains(t.Unended, old.Node) {
			continue
		}
		for _, c := range t.Copies {
			if c.IsTwin(old) && c.Life.From.After(old.Life.From) && c.Runs != nil && old.Ran.After(c.Runs[0].From) &&
				old.Ran.After(t.From) {
				return SecondCopy.Found("guest %s of %s has run on %s after a newer copy had begun to run on %s",
					old.Guest, old.Cluster, old.Node, c.Node)
			}
		}
	}
	return nil
}
