package rootfs

import (
	"bytes"
	"context"
	"slices"
)

// runNames is how many names are in memory at a time: 4 MiB at most.
const runNames = 1 << 14

// sorter orders the children of directories by their names, in runs that it then merges.
type sorter struct {
	*names
	run   []named
	heads []named // of the runs, in the order of their names
}

type named struct {
	id   nodeID
	name []byte
}

func compareNames(a, b named) int { return bytes.Compare(a.name, b.name) }

func (s *sorter) sort(ctx context.Context, dir nodeID) error {
	for rest := s.at(dir).child; rest != none && ctx.Err() == nil; {
		for s.run = s.run[:0]; rest != none && len(s.run) < runNames; rest = s.at(rest).sibling {
			if !s.at(rest).removed {
				s.run = slices.Grow(s.run, 1)[:len(s.run)+1] // which keeps the buffers of earlier runs
				last := &s.run[len(s.run)-1]
				*last = named{rest, s.appendName(last.name[:0], rest)}
			}
		}
		slices.SortFunc(s.run, compareNames)
		first := none
		for _, n := range slices.Backward(s.run) {
			s.at(n.id).sibling, first = first, n.id
		}
		s.queue(first, nil)
	}
	next := &s.at(dir).child
	for *next = none; len(s.heads) > 0 && ctx.Err() == nil; {
		head := s.heads[0]
		s.heads = slices.Delete(s.heads, 0, 1)
		if *next, next = head.id, &s.at(head.id).sibling; len(s.heads) > 0 { // or the rest of its run follows anyway
			s.queue(*next, head.name)
		}
	}
	return ctx.Err()
}

// queue adds what is left of a run to the heads.
func (s *sorter) queue(first nodeID, buffer []byte) {
	if first != none {
		head := named{first, s.appendName(buffer[:0], first)}
		i, _ := slices.BinarySearchFunc(s.heads, head, compareNames)
		s.heads = slices.Insert(s.heads, i, head)
	}
}
