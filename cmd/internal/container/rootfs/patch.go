package rootfs

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"iter"
	"math"
)

// The parts of fs/erofs/erofs_fs.h in Linux that a patch needs.
const (
	rootAt, blocksAt, inodesAt         = 1024 + 14, 1024 + 36, 1024 + 40 // in the superblock
	slotBytes                          = 32                              // the number of an inode counts these
	attributesAt, sizeAt, dataAt       = 2, 8, 16                        // in an inode
	namesAt                            = 44                              // in an extended one, which has two slots
	plainData, inlineTail              = 0, 2                            // layouts
	entryBytes, nameOffset, typeOffset = 12, 8, 10                       // of a directory's entry
)

var order = binary.LittleEndian

// patch completes the file system that the library has made of an outline. It gives regular files their contents, makes
// hard links, and moves all blocks but the first behind the contents.
type patch struct {
	image  []byte
	inodes []byte // a part of image
	shift  uint32 // blocks of the contents
	shared map[*inode]dirent
}

// dirent is the entry of a directory, in the image.
type dirent []byte

func complete(image []byte, root *inode, contentBlocks uint32) error {
	p := patch{image, image[int(order.Uint32(image[inodesAt:]))*blockBytes:], contentBlocks, map[*inode]dirent{}}
	p.move(image[blocksAt:])
	p.move(image[inodesAt:])
	return p.file(uint64(order.Uint16(image[rootAt:])), root)
}

func (p patch) move(block []byte) { order.PutUint32(block, order.Uint32(block)+p.shift) }

func (p patch) file(number uint64, file *inode) error {
	raw := p.inodes[number*slotBytes:]
	extended, layout := raw[0]&1 == 1, raw[0]>>1&7
	if layout != plainData && (layout != inlineTail || file.size > 0) || !extended && file.size > math.MaxUint32 {
		return fmt.Errorf("the library has written an inode in the unexpected format %#x", raw[0])
	}
	if file.mode.IsDir() {
		if err := p.directory(raw, file); err != nil {
			return err
		}
	}
	switch {
	case file.size > 0 && extended:
		order.PutUint32(raw[namesAt:], file.names)
		order.PutUint32(raw[sizeAt+4:], uint32(file.size>>32))
		fallthrough
	case file.size > 0:
		order.PutUint32(raw[sizeAt:], uint32(file.size))
		order.PutUint32(raw[dataAt:], uint32(file.offset/blockBytes))
	case layout == plainData && (file.mode.IsDir() || file.target != ""):
		p.move(raw[dataAt:])
	}
	return nil
}

// directory goes through the names in the order of survey, so it meets the first name of a file first.
func (p patch) directory(raw []byte, dir *inode) error {
	found := 0
	for name, entry := range p.entries(raw) {
		l := dir.children[string(name)]
		if l == nil { // a dot, or two
			continue
		}
		if found++; l.further {
			first := p.shared[l.inode]
			order.PutUint64(entry, order.Uint64(first))
			entry[typeOffset] = first[typeOffset]
			continue
		}
		if !l.mode.IsDir() && l.names > 1 {
			p.shared[l.inode] = entry
		}
		if err := p.file(order.Uint64(entry), l.inode); err != nil {
			return err
		}
	}
	if found != len(dir.children) {
		return fmt.Errorf("the library has written %d of the %d names in a directory", found, len(dir.children))
	}
	return nil
}

// entries lists the directory with an inode.
func (p patch) entries(raw []byte) iter.Seq2[[]byte, dirent] {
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
