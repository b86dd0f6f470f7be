package rootfs

import (
	"encoding/binary"
	"iter"
)

// This file encodes the structures of fs/erofs/erofs_fs.h in Linux. It uses no feature that came after Linux 5.4.

var order = binary.LittleEndian

const (
	blockBits = 12
	// blockBytes is the size of a page. A file that begins a block is padded with zeros, and none is compressed. So its
	// pages in a guest's cache equal blocks of the image, and a checkpoint needs only references to them.
	blockBytes = 1 << blockBits

	slotBytes                         = 32 // the number of an inode counts these
	compactBytes, extendedBytes       = 32, 64
	attributeHeadBytes, attributeUnit = 12, 4
	entryBytes                        = 12 // of a directory's entry, without its name
)

// kind is the type of a file, as the entry of a directory has it.
type kind uint8

const (
	regular kind = 1 + iota
	directory
	charDevice
	blockDevice
	fifo
	_ // a socket, which tar does not know
	symlink
)

// superblock describes an image.
type superblock struct {
	root                uint32 // the number of its inode, which has only 16 bits here
	inodes              uint64
	epoch               stamp // the time of all compact inodes
	blocks, inodesBlock uint32
}

func (s superblock) encode() []byte {
	block := make([]byte, blockBytes)
	b := block[1024:]
	order.PutUint32(b, 0xe0f5e1e2)
	b[12] = blockBits
	order.PutUint16(b[14:], uint16(s.root))
	order.PutUint64(b[16:], s.inodes)
	order.PutUint64(b[24:], s.epoch.seconds)
	order.PutUint32(b[32:], s.epoch.nanos)
	order.PutUint32(b[36:], s.blocks)
	order.PutUint32(b[40:], s.inodesBlock)
	return block
}

// appendEncoded appends the inode without its attributes. With inline, its data follows those.
func (i inode) appendEncoded(to []byte, names uint32, compact, inline bool) []byte {
	var b [extendedBytes]byte
	if inline {
		b[0] = 2 << 1 // EROFS_INODE_FLAT_INLINE
	}
	if i.attributeBytes > 0 {
		order.PutUint16(b[2:], uint16(1+(i.attributeBytes-attributeHeadBytes)/attributeUnit))
	}
	order.PutUint16(b[4:], i.mode)
	order.PutUint64(b[8:], uint64(i.size))
	order.PutUint32(b[16:], i.place)
	if compact {
		order.PutUint16(b[6:], uint16(names))
		order.PutUint16(b[24:], uint16(i.uid))
		order.PutUint16(b[26:], uint16(i.gid))
		return append(to, b[:compactBytes]...)
	}
	b[0] |= 1
	order.PutUint32(b[24:], i.uid)
	order.PutUint32(b[28:], i.gid)
	order.PutUint64(b[32:], i.modified.seconds)
	order.PutUint32(b[40:], i.modified.nanos)
	order.PutUint32(b[44:], names)
	return append(to, b[:]...)
}

// entry is one of a directory. Its name is valid until the next.
type entry struct {
	name   []byte
	number uint32
	kind   kind
}

// lister encodes directories, and keeps its buffers from one to the next.
type lister struct{ heads, text []byte }

// list gives the blocks of a directory with sorted entries to put, without their padding. It returns the size.
func (l *lister) list(entries iter.Seq[entry], put func(at int64, block []byte)) (size int64) {
	const nameAt = 8
	var at int64
	flush := func() {
		for e := l.heads; len(e) > 0; e = e[entryBytes:] { // the names follow the entries
			order.PutUint16(e[nameAt:], order.Uint16(e[nameAt:])+uint16(len(l.heads)))
		}
		l.heads = append(l.heads, l.text...)
		put(at, l.heads)
		size, at = at+int64(len(l.heads)), at+blockBytes
		l.heads, l.text = l.heads[:0], l.text[:0]
	}
	for e := range entries {
		if len(l.heads)+len(l.text)+entryBytes+len(e.name) > blockBytes {
			flush()
		}
		l.heads = order.AppendUint16(order.AppendUint64(l.heads, uint64(e.number)), uint16(len(l.text)))
		l.heads, l.text = append(l.heads, byte(e.kind), 0), append(l.text, e.name...)
	}
	flush()
	return size
}
