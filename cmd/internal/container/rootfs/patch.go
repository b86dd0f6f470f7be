package rootfs

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"iter"
	"math"
	"strconv"
)

// The parts of fs/erofs/erofs_fs.h in Linux that a patch needs.
const (
	rootAt, countAt                    = 1024 + 14, 1024 + 16 // in the superblock
	blocksAt, inodesAt                 = 1024 + 36, 1024 + 40
	slotBytes                          = 32        // the number of an inode counts these
	attributesAt, sizeAt, dataAt       = 2, 8, 16  // in an inode
	namesAt                            = 44        // in an extended one, which has two slots
	plainData, inlineTail              = 0, 2      // layouts
	entryBytes, nameOffset, typeOffset = 12, 8, 10 // of a directory's entry
)

var order = binary.LittleEndian

// patchwork joins the file systems that the library makes of outlines. They follow the contents, without their
// superblocks. It gives regular files their contents, and points each name at its inode.
type patchwork struct {
	end    uint32 // the block at which the next piece begins
	pieces []piece
	later  []name // whose inodes may be in later pieces
}

// piece is the file system of one outline.
type piece struct {
	image []byte
	shift uint32 // leads from its blocks to those of the whole
	first uint64 // the number of its first inode in the whole
}

// dirent is the entry of a directory, in a piece.
type dirent []byte

type name struct {
	entry dirent
	file  *inode
}

func (n name) point() {
	order.PutUint64(n.entry, n.file.number)
	n.entry[typeOffset] = n.file.kind
}

// inodes returns the block of the whole at which the inodes of the piece begin.
func (p piece) inodes() uint32 { return order.Uint32(p.image[inodesAt:]) + p.shift }

func (p piece) inode(number uint64) []byte {
	return p.image[uint64(order.Uint32(p.image[inodesAt:]))*blockBytes+number*slotBytes:]
}

// add takes the file system of the outline of some directories.
func (w *patchwork) add(image []byte, dirs []directory) error {
	p := piece{image: image, shift: w.end - 1}
	if len(w.pieces) > 0 {
		p.first = uint64(p.inodes()-w.pieces[0].inodes()) * blockBytes / slotBytes
	}
	w.pieces, w.end = append(w.pieces, p), p.shift+uint32(len(image)/blockBytes)
	for index, entry := range p.entries(p.inode(uint64(order.Uint16(image[rootAt:])))) {
		if i, err := strconv.Atoi(string(index)); err == nil { // or it is a dot, or two
			if err := w.directory(p, entry, dirs[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *patchwork) directory(p piece, own dirent, dir directory) error {
	missing := len(dir.children)
	for text, entry := range p.entries(p.inode(order.Uint64(own))) {
		l := dir.children[string(text)]
		switch {
		case string(text) == ".":
			w.later = append(w.later, name{entry, dir.inode})
			continue
		case string(text) == "..":
			w.later = append(w.later, name{entry, dir.parent})
			continue
		case l.elsewhere:
			w.later = append(w.later, name{entry, l.inode})
		default:
			if err := p.place(entry, l.inode); err != nil {
				return err
			}
		}
		missing--
	}
	if missing != 0 {
		return fmt.Errorf("the library has left out %d names of a directory", missing)
	}
	return p.place(own, dir.inode)
}

// place completes the inode that the library has written for an entry, and gives it its number in the whole.
func (p piece) place(entry dirent, file *inode) error {
	raw := p.inode(order.Uint64(entry))
	extended, layout := raw[0]&1 == 1, raw[0]>>1&7
	switch {
	case layout != plainData && (layout != inlineTail || file.size > 0) || !extended && file.size > math.MaxUint32:
		return fmt.Errorf("the library has written an inode in the unexpected format %#x", raw[0])
	case file.size > 0 && extended:
		order.PutUint32(raw[namesAt:], file.names)
		order.PutUint32(raw[sizeAt+4:], uint32(file.size>>32))
		fallthrough
	case file.size > 0:
		order.PutUint32(raw[sizeAt:], uint32(file.size))
		order.PutUint32(raw[dataAt:], uint32(file.offset/blockBytes))
	case layout == plainData && (file.mode.IsDir() || file.target != ""):
		order.PutUint32(raw[dataAt:], order.Uint32(raw[dataAt:])+p.shift)
	}
	file.number, file.kind = p.first+order.Uint64(entry), entry[typeOffset]
	name{entry, file}.point()
	return nil
}

// write writes all pieces, and the superblock. The root must be the first directory, because its number has 16 bits.
func (w *patchwork) write(to io.WriterAt, root *inode) error {
	for _, n := range w.later {
		n.point()
	}
	var count uint64
	for _, p := range w.pieces {
		count += order.Uint64(p.image[countAt:])
		if _, err := to.WriteAt(p.image[blockBytes:], int64(p.shift+1)*blockBytes); err != nil {
			return err
		}
	}
	super := w.pieces[0].image[:blockBytes]
	order.PutUint16(super[rootAt:], uint16(root.number))
	order.PutUint64(super[countAt:], count)
	order.PutUint32(super[blocksAt:], w.end)
	order.PutUint32(super[inodesAt:], w.pieces[0].inodes())
	_, err := to.WriteAt(super, 0)
	return err
}

// entries lists the directory with an inode.
func (p piece) entries(raw []byte) iter.Seq2[[]byte, dirent] {
	size, data := int(order.Uint32(raw[sizeAt:])), int(order.Uint32(raw[dataAt:]))*blockBytes
	tail := slotBytes * int(1+raw[0]&1)
	if attributes := int(order.Uint16(raw[attributesAt:])); attributes > 0 {
		tail += 12 + 4*(attributes-1)
	}
	return func(yield func([]byte, dirent) bool) {
		for done := 0; done < size; done += blockBytes {
			block := p.image[data+done:]
			if raw[0]>>1&7 == inlineTail && done+blockBytes >= size {
				block = raw[tail:]
			}
			block = block[:min(size-done, blockBytes)]
			// The names follow the entries. Each ends where the next begins, and the last at a zero or with the block.
			for i, names := 0, int(order.Uint16(block[nameOffset:])); i < names; i += entryBytes {
				end := len(block)
				if i+entryBytes < names {
					end = int(order.Uint16(block[i+entryBytes+nameOffset:]))
				}
				name, _, _ := bytes.Cut(block[order.Uint16(block[i+nameOffset:]):end], []byte{0})
				if !yield(name, block[i:i+entryBytes]) {
					return
				}
			}
		}
	}
}
