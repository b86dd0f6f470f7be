package crashfs

import (
	"maps"
	"math/rand/v2"
	"slices"
)

// node is a file or a directory. All its fields are guarded by FS.mu.
type node struct {
	isDir bool

	// Files are append-only, so the durable part is a prefix.
	data   []byte
	synced int
	links  int

	server         servers // on Lustre: that has the node
	syncedToServer bool    // on Lustre: the client's lli_synced_to_mds

	// A directory has its current names, the names at the last SyncDir, and
	// the changes since then.
	names   map[string]*node
	durable map[string]*node
	pending []change
}

// change is one atomic change to a directory: it removes a name, adds a name
// or, for a rename, does both.
type change struct {
	remove string
	add    string
	node   *node

	servers   servers // on Lustre: that take part in it
	committed bool    // by one of them
}

func newDir() *node {
	return &node{isDir: true, names: map[string]*node{}, durable: map[string]*node{}}
}

func (c change) apply(names map[string]*node) {
	if c.remove != "" {
		delete(names, c.remove)
	}
	if c.add != "" {
		names[c.add] = c.node
	}
}

func (n *node) change(c change) {
	for _, lost := range []string{c.remove, c.add} {
		if old := n.names[lost]; old != nil {
			old.links--
		}
	}
	if c.node != nil {
		c.node.links++
	}
	c.apply(n.names)
	n.pending = append(n.pending, c)
}

func (n *node) syncNames() {
	n.durable = maps.Clone(n.names)
	n.pending = nil
}

// loss decides which unsynced changes a power failure loses.
type loss struct {
	rng *rand.Rand
	// keep is the probability that an unsynced change survives. 0 is the
	// strictest disk and 1 the luckiest; both have found bugs.
	keep float64
}

func pickLoss(rng *rand.Rand) loss {
	return loss{rng: rng, keep: []float64{0, 1, 0.5}[rng.IntN(3)]}
}

func (l loss) keeps() bool { return l.rng.Float64() < l.keep }

// survivors returns the tree below n as it is after a reboot. seen maps old
// nodes to new ones, so that a file with two names remains one file.
func (n *node) survivors(l loss, seen map[*node]*node) *node {
	if s, ok := seen[n]; ok {
		return s
	}
	if !n.isDir {
		s := &node{data: n.survivingBytes(l), server: n.server}
		s.synced = len(s.data)
		seen[n] = s
		return s
	}
	s := newDir()
	s.server = n.server
	seen[n] = s
	found := maps.Clone(n.durable)
	for _, c := range n.pending {
		if c.committed || l.keeps() {
			c.apply(found)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(found)) { // sorted, so that equal seeds have equal results
		s.names[name] = found[name].survivors(l, seen)
		s.names[name].links++
	}
	s.syncNames()
	return s
}

// survivingBytes returns the synced prefix and part of the rest. That part may
// be zeros, as after delayed allocation.
func (n *node) survivingBytes(l loss) []byte {
	rest := len(n.data) - n.synced
	kept := 0
	switch {
	case l.keep == 1:
		kept = rest
	case l.keep > 0:
		kept = l.rng.IntN(rest + 1)
	}
	data := slices.Clone(n.data[:n.synced+kept])
	if kept > 0 && l.keep < 1 && l.rng.IntN(3) == 0 {
		clear(data[n.synced:])
	}
	return data
}
