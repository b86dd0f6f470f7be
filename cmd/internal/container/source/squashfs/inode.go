package squashfs

import (
	"cmp"
	"encoding/binary"
	"io"
	"math"
	"strings"
)

// The types of inodes. Each has an extended form, whose number is greater by seven.
const (
	directory = iota + 1
	regular
	symbolic
	blockDevice
	charDevice
	pipe
	socket
)

// The limits of Linux.
const maxName, maxPath, maxAttributeBytes = 256, 4096, 64 << 10

type inode struct {
	kind, mode, uid, gid uint16 // the owners are places in a table
	modified, names      uint32
	attributes           uint32 // a place in a table, or absent

	size, start      uint64 // of a file's blocks, or of a directory's list
	fragment, offset uint32 // of the end of a file
	blocks           *cursor
	target           string
	device           uint32
}

func (f *FS) inode(reference uint64) (inode, error) {
	c := f.at(f.super.InodeTable, reference)
	n := inode{kind: c.u16(), mode: c.u16(), uid: c.u16(), gid: c.u16(), modified: c.u32(), names: 1, attributes: absent}
	c.u32() // its number
	extended := n.kind > socket
	if extended {
		n.kind -= socket
	}
	switch {
	case n.kind == directory && extended:
		n.names, n.size, n.start = c.u32(), uint64(c.u32()), uint64(c.u32())<<16
		c.bytes(6) // its parent, and the length of its index
		n.start |= uint64(c.u16())
	case n.kind == directory:
		n.start, n.names, n.size = uint64(c.u32())<<16, c.u32(), uint64(c.u16())
		n.start |= uint64(c.u16())
	case n.kind == regular && extended:
		n.start, n.size = c.u64(), c.u64()
		c.u64() // the size of its holes
		n.names, n.fragment, n.offset = c.u32(), c.u32(), c.u32()
	case n.kind == regular:
		n.start, n.fragment, n.offset, n.size = uint64(c.u32()), c.u32(), c.u32(), uint64(c.u32())
	case n.kind == symbolic:
		n.names, n.target = c.u32(), c.text(c.u32(), maxPath)
		c.require(!strings.Contains(n.target, "\x00"))
	case n.kind == blockDevice || n.kind == charDevice:
		n.names, n.device = c.u32(), c.u32()
	default:
		n.names = c.u32()
		c.require(n.kind == pipe || n.kind == socket)
	}
	if extended {
		n.attributes = c.u32()
	}
	n.blocks = c
	c.require(n.size <= math.MaxInt64)
	return n, c.err
}

func (f *FS) owner(index uint16) (int, error) {
	c := f.record(f.super.IDTable, uint32(index), uint32(f.super.IDs), 4)
	id := c.u32()
	return int(id), c.err
}

// list calls visit for the entries of a directory, in their order, until that fails.
func (f *FS) list(dir inode, visit func(name string, reference uint64) error) error {
	const dots, headerBytes, entryBytes, mostEntries = 3, 12, 8, 256 // the size counts "." and ".."
	if dir.size <= dots {
		return nil
	}
	c := f.at(f.super.DirectoryTable, dir.start)
	for left := int64(dir.size) - dots; left > 0; left -= headerBytes {
		last, block, _ := c.u32(), uint64(c.u32()), c.u32()
		if c.require(last < mostEntries); c.err != nil {
			return c.err
		}
		for range last + 1 {
			offset, _ := uint64(c.u16()), c.u32() // the number and the type are in the inode, too
			name := c.text(uint32(c.u16())+1, maxName)
			if c.require(name != "." && name != ".." && !strings.ContainsAny(name, "/\x00")); c.err != nil {
				return c.err
			}
			left -= entryBytes + int64(len(name))
			if err := visit(name, block<<16|offset); err != nil {
				return err
			}
		}
	}
	return nil
}

// copyTo writes the content of a regular file. It works once for an inode.
func (f *FS) copyTo(w io.Writer, file inode) error {
	blockBytes := uint64(f.super.BlockBytes)
	for at, left := file.start, file.size; left > 0; {
		var content []byte
		var err error
		want := min(left, blockBytes)
		if left < blockBytes && file.fragment != absent {
			content, err = f.fragment(file.fragment)
			content = content[min(int(file.offset), len(content)):]
		} else if length := file.blocks.u32(); file.blocks.err != nil {
			err = file.blocks.err
		} else if size := length &^ plainData; size == 0 { // a hole
			content = f.plain
			clear(content)
		} else {
			content, err = f.block(f.plain, at, size, length&plainData != 0)
			at += uint64(size)
		}
		if err != nil || uint64(len(content)) < want {
			return cmp.Or(err, errDamaged)
		}
		if _, err := w.Write(content[:want]); err != nil {
			return err
		}
		left -= want
	}
	return nil
}

// fragment returns a block that holds the ends of several files.
func (f *FS) fragment(index uint32) ([]byte, error) {
	b, err := f.fragments.get(uint64(index), func() (b unpacked, err error) {
		c := f.record(f.super.FragmentTable, index, f.super.Fragments, 16)
		at, length := c.u64(), c.u32()
		if err = c.err; err == nil {
			b.content, err = f.block(make([]byte, f.super.BlockBytes), at, length&^plainData, length&plainData != 0)
		}
		return b, err
	})
	return b.content, err
}

// namespaces are those of extended attributes, by their numbers.
var namespaces = []string{"user.", "trusted.", "security."}

func (f *FS) attributes(n inode) (map[string]string, error) {
	if n.attributes == absent || f.super.AttributeTable == math.MaxUint64 {
		return nil, nil
	}
	var head [16]byte
	if err := f.readAt(head[:], f.super.AttributeTable); err != nil {
		return nil, err
	}
	table := binary.LittleEndian.Uint64(head[:])
	set := f.record(f.super.AttributeTable+uint64(len(head)), n.attributes, binary.LittleEndian.Uint32(head[8:]), 16)
	first, count := set.u64(), set.u32()
	if set.err != nil {
		return nil, set.err
	}
	all, c, total := map[string]string{}, f.at(table, first), 0
	for range count {
		const elsewhere = 1 << 8 // the value is a reference to one that is shared
		kind, name, from := c.u16(), c.text(uint32(c.u16()), maxName), c
		if kind&elsewhere != 0 {
			c.u32()
			from = f.at(table, c.u64())
		}
		value := from.text(from.u32(), maxAttributeBytes)
		total += 1 + len(name) + len(value)
		if c.require(total <= 8*maxAttributeBytes); c.err != nil || from.err != nil {
			return nil, cmp.Or(c.err, from.err)
		}
		if space := int(kind & 0xff); space < len(namespaces) { // Linux, too, ignores others
			all[namespaces[space]+name] = value
		}
	}
	return all, nil
}
