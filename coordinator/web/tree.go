package web

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"fermata/coordinator/record"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// twig is a row in the tree of a cluster: a checkpoint, or the present state of the cluster or of a branch. Rows are
// ordered from the newest to the oldest, so a twig comes before its parent.
type twig struct {
	Checkpoint *api.Checkpoint // either this
	Cluster    *clusterRow     // or this
	Branch     bool
	record.Descent

	// Set by draw:
	First bool   // no older row belongs to its incarnation
	X     int    // of its dot
	Path  string // all lines in its row, which is 2 high
}

// PauseUS returns the longest pause of a guest.
func (t *twig) PauseUS() uint64 { return longestPause(t.Checkpoint) }

// Abroad reports whether the origin belongs to another cluster.
func (t *twig) Abroad() bool {
	name := t.Checkpoint.GetCluster()
	if t.Cluster != nil {
		name = t.Cluster.Name
	}
	return !strings.HasPrefix(t.Origin, name+"@")
}

func checkpointTwigs(c store.Cluster, all []*api.Checkpoint) (twigs []*twig) {
	for _, cp := range all {
		t := &twig{Checkpoint: cp, Descent: record.Descent{Since: cp.GetSince(), Origin: cp.GetOrigin()}}
		if t.Since == 0 { // it is transient or damaged, or an earlier version has taken it
			t.Descent = record.DescentOf(c, cp.GetEpoch())
		}
		twigs = append(twigs, t)
	}
	slices.SortFunc(twigs, func(a, b *twig) int { return cmp.Compare(b.Checkpoint.Epoch, a.Checkpoint.Epoch) })
	return twigs
}

// withBranch inserts a branch just above its origin, or at the end if that has been deleted.
func withBranch(twigs []*twig, row clusterRow, origin string) []*twig {
	at := slices.IndexFunc(twigs, func(t *twig) bool { return t.Checkpoint.GetId() == origin })
	if at < 0 {
		at = len(twigs)
	}
	return slices.Insert(twigs, at, &twig{Cluster: &row, Branch: true, Descent: record.Descent{Origin: origin}})
}

// parents returns the newest earlier state of each twig that is known, and sets First.
func parents(twigs []*twig) map[*twig]*twig {
	parent, byID, newest := map[*twig]*twig{}, map[string]*twig{}, map[uint64]*twig{}
	for _, t := range slices.Backward(twigs) {
		t.First, parent[t] = newest[t.Since] == nil, cmp.Or(newest[t.Since], byID[t.Origin])
		if t.Checkpoint != nil {
			byID[t.Checkpoint.GetId()] = t
		}
		if t.Since != 0 {
			newest[t.Since] = t
		}
	}
	return parent
}

// laneWidth is the distance between two vertical lines, in pixels.
const laneWidth = 18

// draw connects each twig to its parent, and returns the width of the drawing. Lines to the same parent join at once,
// so a thousand rollbacks to one checkpoint need two lanes.
func draw(twigs []*twig) (width int) {
	parent := parents(twigs)
	x := func(lane int) int { return lane*laneWidth + laneWidth/2 }
	var lanes []*twig // to which each lane leads; nil: it is free
	for _, t := range twigs {
		var path []byte
		for i, to := range lanes {
			if to == t {
				path = fmt.Appendf(path, "M%d 0V1", x(i))
			} else if to != nil {
				path = fmt.Appendf(path, "M%d 0V2", x(i))
			}
		}
		own := slices.Index(lanes, t)
		if own < 0 {
			if own = slices.Index(lanes, nil); own < 0 {
				own, lanes = len(lanes), append(lanes, nil)
			}
		}
		lanes[own] = nil
		if p := parent[t]; p != nil {
			next := slices.Index(lanes, p)
			if next < 0 {
				next, lanes[own] = own, p
			}
			path = fmt.Appendf(path, "M%d 1C%[1]d 1.8 %d 1.4 %[2]d 2", x(own), x(next))
		}
		t.X, t.Path = x(own), string(path)
	}
	return len(lanes) * laneWidth
}
