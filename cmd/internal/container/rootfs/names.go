package rootfs

import (
	"hash/maphash"
	"iter"
)

// nodeID counts nodes in the order of their arrival.
type nodeID uint32

const (
	none nodeID = iota
	root
)

const (
	// maxNodes has room for the parents that the last entry may bring.
	maxNodes     = MaxEntries + (maxLinks+1)*(maxPath+1)/2 + int(root) + 1
	indexEntries = 1 << 22 // twice that
)

// node is a name in a directory. It has 32 bytes.
type node struct {
	parent, sibling nodeID
	child           nodeID // the first of a directory's
	file            nodeID // whose record this names: itself, unless it is a hard link
	name, record    mark
	layer           uint16 // the last one that has put something here, or below
	emptied         uint16 // the last layer that has hidden all earlier children
	kind            kind
	nameBytes       uint8
	hash            uint8 // spares most reads of names that differ
	removed         bool
}

// names has the nodes of a tree, also the removed ones.
type names struct {
	journal
	nodes  table[node]
	last   nodeID
	index  table[nodeID] // a hash table by parent and name, with linear probing
	seed   maphash.Seed
	buffer []byte
}

func (n *names) at(id nodeID) *node { return &n.nodes.of[id] }

func (n *names) appendName(to []byte, id nodeID) []byte {
	return n.read(to, n.at(id).name, 0, int(n.at(id).nameBytes))
}

// slot returns the entry of the index that has a name, or is free for it.
func (n *names) slot(dir nodeID, name string) (_ *nodeID, hash uint8) {
	type key struct {
		dir  nodeID
		name string
	}
	sum := maphash.Comparable(n.seed, key{dir, name})
	hash = uint8(sum >> 56)
	for ; ; sum++ {
		slot := &n.index.of[sum%indexEntries]
		if *slot == none {
			return slot, hash
		}
		if other := n.at(*slot); other.parent == dir && other.hash == hash {
			if n.buffer = n.appendName(n.buffer[:0], *slot); string(n.buffer) == name {
				return slot, hash
			}
		}
	}
}

// find returns none if a directory lacks the name.
func (n *names) find(dir nodeID, name string) nodeID {
	if slot, _ := n.slot(dir, name); !n.at(*slot).removed {
		return *slot
	}
	return none
}

// put replaces what a directory has at a name.
func (n *names) put(dir nodeID, name string, with node) nodeID {
	slot, hash := n.slot(dir, name)
	if *slot != none {
		n.at(*slot).removed = true
	}
	n.last++
	with.parent, with.sibling, with.hash = dir, n.at(dir).child, hash
	with.name, with.nameBytes = n.add([]byte(name)), uint8(len(name))
	if with.file == none {
		with.file = n.last
	}
	*n.at(n.last), n.at(dir).child, *slot = with, n.last, n.last
	return n.last
}

// children lists a directory, and drops the removed names from its list.
func (n *names) children(dir nodeID) iter.Seq[nodeID] {
	return func(yield func(nodeID) bool) {
		for next := &n.at(dir).child; *next != none; {
			id := *next
			if n.at(id).removed {
				*next = n.at(id).sibling
			} else if next = &n.at(id).sibling; !yield(id) {
				return
			}
		}
	}
}
