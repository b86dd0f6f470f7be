package store

import (
	"bytes"
	"maps"
	"slices"
)

// Clone returns a copy that shares nothing with c.
func (c Cluster) Clone() Cluster {
	c.Spec = bytes.Clone(c.Spec)
	c.Assignments = maps.Clone(c.Assignments)
	c.Completed = slices.Clone(c.Completed)
	c.Waiting.Unended = slices.Clone(c.Waiting.Unended)
	return c
}

// Clone returns a copy that shares nothing with o.
func (o Operation) Clone() Operation {
	o.Phase = bytes.Clone(o.Phase)
	return o
}

// Changed applies change to a copy of c and validates the result. Fields that a change may
// not touch keep their values.
func (c Cluster) Changed(change func(*Cluster) error) (Cluster, error) {
	next := c.Clone()
	if change == nil {
		return next, nil
	}
	if err := change(&next); err != nil {
		return Cluster{}, err
	}
	next.Name, next.Created, next.Epoch = c.Name, c.Created, c.Epoch
	if err := next.Validate(); err != nil {
		return Cluster{}, err
	}
	return next, nil
}

// GuestsOn returns the names of the guests assigned to a node, sorted.
func (c Cluster) GuestsOn(node string) []string {
	var guests []string
	for guest, on := range c.Assignments {
		if on == node {
			guests = append(guests, guest)
		}
	}
	slices.Sort(guests)
	return guests
}
