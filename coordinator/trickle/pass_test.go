package trickle

import "testing"

func TestFurthestBehind(t *testing.T) {
	var nodes []*node
	for backlog := range uint64(100) {
		nodes = append(nodes, &node{backlog: backlog})
	}
	if next := furthestBehind(nodes); len(next) != atOnce || next[atOnce-1].backlog != 100-atOnce {
		t.Errorf("%d nodes store next, want the %d that have most left", len(next), atOnce)
	}
	if next := furthestBehind(nodes[:2]); len(next) != 1 {
		t.Errorf("%d nodes store next, but only one has something left", len(next))
	}
}
