package rootfs

import (
	"cmp"
	"context"
	"iter"
	"math"
)

// file is what it takes to place an inode. It has 32 bytes, and the index of the node with its record.
type file struct {
	size           int64
	place          uint32 // as in its inode
	attributeBytes uint32
	names          uint32 // 0 if it was removed
	first          nodeID // its first name in the order of paths
	number         uint32 // of its inode, in the layout that was last arranged

	smallIDs        bool // its owner and group fit into a compact inode
	atZero, atUsual bool // which of two times it has
}

// survey is a finished tree whose directories are sorted.
type survey struct {
	*names
	lister
	usual       stamp
	files       table[file]
	room        table[nodeID]
	directories []nodeID // in room, and in the order of their paths
	payload     int64    // bytes of data, names and attributes
	name        []byte
}

func (s *survey) close() {
	s.files.free()
	s.room.free()
}

func (s *survey) fileOf(id nodeID) *file { return &s.files.of[s.at(id).file] }

// take visits all names. It does not recurse, because symbolic links let a tree grow far deeper than a path.
func (s *survey) take(ctx context.Context) error {
	if err := cmp.Or(s.files.allocate(int(s.last)+1), s.room.allocate(int(s.last))); err != nil {
		return err
	}
	s.directories = s.room.of[:0]
	sorter := sorter{names: s.names}
	for id := root; ; {
		if s.count(id); s.at(id).kind == directory {
			if err := sorter.sort(ctx, id); err != nil {
				return err
			}
			s.directories = append(s.directories, id)
			s.fileOf(id).size = s.list(s.entries(id), func(int64, []byte) {})
		}
		if err := cmp.Or(s.err, ctx.Err()); err != nil {
			return err
		}
		next := s.at(id).child
		for ; next == none && id != root; id = s.at(id).parent {
			next = s.at(id).sibling
		}
		if id = next; id == none {
			return nil
		}
	}
}

func (s *survey) count(id nodeID) {
	n, f := s.at(id), s.fileOf(id)
	if s.payload += int64(n.nameBytes); f.names > 0 {
		f.names++
		return
	}
	i := s.inodeOf(id)
	*f = file{
		size: i.size, place: i.place, attributeBytes: i.attributeBytes, names: 1, first: id,
		smallIDs: max(i.uid, i.gid) <= math.MaxUint16, atZero: i.modified == stamp{}, atUsual: i.modified == s.usual,
	}
	if s.payload += i.size + int64(i.attributeBytes); n.kind == directory {
		f.names++
		if id != root {
			s.fileOf(n.parent).names++
		}
	}
}

// entries lists a directory. Linux searches it by halves, so the two dots are sorted among the other names.
func (s *survey) entries(dir nodeID) iter.Seq[entry] {
	return func(yield func(entry) bool) {
		dots := []entry{
			{[]byte("."), s.fileOf(dir).number, directory}, {[]byte(".."), s.fileOf(s.at(dir).parent).number, directory},
		}
		for id := s.at(dir).child; id != none || len(dots) > 0; {
			s.name = s.appendName(s.name[:0], id)
			e := entry{s.name, s.fileOf(id).number, s.at(id).kind}
			if len(dots) > 0 && (id == none || string(dots[0].name) < string(e.name)) {
				e, dots = dots[0], dots[1:]
			} else {
				id = s.at(id).sibling
			}
			if !yield(e) {
				return
			}
		}
	}
}

// live lists the contents that are not removed, by their offsets.
func (s *survey) live(yield func(extent) bool) {
	for id := root; id <= s.last; id++ {
		f := &s.files.of[id]
		if s.at(id).kind == regular && f.size > 0 && !yield(extent{id, int64(f.place) * blockBytes, f.size}) {
			return
		}
	}
}
