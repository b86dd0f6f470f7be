package rootfs

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"path"
)

// The parts of fs/erofs/erofs_fs.h in Linux that lead to the entries of a directory.
const (
	rootAt, inodesAt       = 1024 + 14, 1024 + 40 // in the superblock
	slotBytes              = 32                   // the number of an inode counts these; a compact one has one
	plainData, inlineTail  = 0, 2                 // layouts
	entryBytes, nameOffset = 12, 8
	typeOffset             = 10
)

var order = binary.LittleEndian

// image is an uncompressed EROFS file system.
type image struct {
	file        *os.File
	inodes      int64 // where they begin
	root        uint64
	directories map[string]map[string]dirent // by their paths
}

// dirent is an entry of a directory.
type dirent struct {
	at       int64
	inode    uint64
	fileType byte
}

// joinNames makes hard links. All paths of a group then name the file at the first.
func joinNames(file *os.File, groups [][]string) error {
	super := make([]byte, blockBytes)
	if _, err := file.ReadAt(super, 0); err != nil {
		return err
	}
	im := &image{
		file: file, inodes: int64(order.Uint32(super[inodesAt:])) * blockBytes, root: uint64(order.Uint16(super[rootAt:])),
		directories: map[string]map[string]dirent{},
	}
	for _, paths := range groups {
		first, err := im.find(paths[0])
		for i := 1; i < len(paths) && err == nil; i++ {
			var other dirent
			if other, err = im.find(paths[i]); err == nil {
				_, err = file.WriteAt(order.AppendUint64(nil, first.inode), other.at)
			}
			if err == nil {
				_, err = file.WriteAt([]byte{first.fileType}, other.at+typeOffset)
			}
		}
		if err != nil {
			return fmt.Errorf("link the names of %q: %w", paths[0], err)
		}
	}
	return nil
}

func (im *image) find(name string) (dirent, error) {
	if name == "." {
		return dirent{inode: im.root}, nil
	}
	dir := path.Dir(name)
	if im.directories[dir] == nil {
		parent, err := im.find(dir)
		if err == nil {
			im.directories[dir], err = im.list(parent.inode)
		}
		if err != nil {
			return dirent{}, err
		}
	}
	d, found := im.directories[dir][path.Base(name)]
	if !found {
		return d, os.ErrNotExist
	}
	return d, nil
}

// list reads a directory.
func (im *image) list(number uint64) (map[string]dirent, error) {
	inode, at := make([]byte, slotBytes), im.inodes+int64(number)*slotBytes
	if _, err := im.file.ReadAt(inode, at); err != nil {
		return nil, err
	}
	format, attributes := order.Uint16(inode), int64(order.Uint16(inode[2:]))
	size, data := int64(order.Uint32(inode[8:])), int64(order.Uint32(inode[16:]))*blockBytes
	layout, tail := format>>1&7, at+slotBytes*int64(1+format&1)
	if attributes > 0 {
		tail += 12 + 4*(attributes-1)
	}
	if layout != plainData && layout != inlineTail {
		return nil, fmt.Errorf("a directory has the layout %d", layout)
	}
	entries := map[string]dirent{}
	for done := int64(0); done < size; done += blockBytes {
		block, at := make([]byte, min(size-done, blockBytes)), data+done
		if layout == inlineTail && done+blockBytes >= size {
			at = tail
		}
		if _, err := im.file.ReadAt(block, at); err != nil {
			return nil, err
		}
		// The names follow the entries. Each ends where the next begins, and the last at a zero or with the block.
		names := int(order.Uint16(block[nameOffset:]))
		for i := 0; i < names; i += entryBytes {
			name := block[order.Uint16(block[i+nameOffset:]):]
			if i+entryBytes < names {
				name = name[:order.Uint16(block[i+entryBytes+nameOffset:])-order.Uint16(block[i+nameOffset:])]
			}
			name, _, _ = bytes.Cut(name, []byte{0})
			entries[string(name)] = dirent{at + int64(i), order.Uint64(block[i:]), block[i+typeOffset]}
		}
	}
	return entries, nil
}
