// Package squashfs reads a Squashfs of version 4, as fs/squashfs/squashfs_fs.h in Linux lays it out.
//
// The libraries for Go lose extended attributes or the numbers of devices, which hold capabilities and whiteouts.
package squashfs

import (
	"encoding/binary"
	"errors"
	"io"

	"fermata/protocol/fault"
)

// Magic begins a Squashfs.
const Magic = "hsqs"

const (
	metadataBytes = 8192    // of a block of a table, unpacked
	plainMetadata = 1 << 15 // in the length of such a block: it is not compressed
	plainData     = 1 << 24 // the same for a block of a file
	absent        = 1<<32 - 1

	// A walk goes back and forth between a few blocks, and meets a duplicate now and then.
	cachedMetadata, cachedFragmentBytes = 256, 16 << 20
)

var errDamaged = fault.New(fault.Corrupt, "its Squashfs is damaged")

type superblock struct {
	Magic                                                              [4]byte
	Inodes, Made, BlockBytes, Fragments                                uint32
	Compression, BlockLog, Flags, IDs, Major, Minor                    uint16
	Root, Bytes                                                        uint64
	IDTable, AttributeTable, InodeTable, DirectoryTable, FragmentTable uint64
}

// FS is a Squashfs. Only one goroutine may use it at a time.
type FS struct {
	from   io.ReaderAt
	super  superblock
	unpack decoder

	packed, plain       []byte // room for a block
	metadata, fragments recent
}

// Open checks the superblock of a Squashfs that may take up to size bytes.
func Open(from io.ReaderAt, size int64) (_ *FS, err error) {
	f := &FS{from: from}
	head := make([]byte, binary.Size(f.super))
	if n, err := from.ReadAt(head, 0); n < len(head) && errors.Is(err, io.EOF) {
		return nil, errDamaged
	} else if n < len(head) {
		return nil, err
	}
	_, err = binary.Decode(head, binary.LittleEndian, &f.super)
	switch s := f.super; {
	case err != nil || string(s.Magic[:]) != Magic:
		return nil, errDamaged
	case s.Major != 4:
		return nil, fault.New(fault.Invalid, "its Squashfs has the version %d, and not 4", s.Major)
	case s.Bytes > uint64(size):
		return nil, fault.New(fault.Corrupt, "its Squashfs is truncated: it has %d of %d bytes", size, s.Bytes)
	case s.BlockLog < 12 || s.BlockLog > 20 || s.BlockBytes != 1<<s.BlockLog:
		return nil, errDamaged
	}
	f.packed, f.plain = make([]byte, max(f.super.BlockBytes, metadataBytes)), make([]byte, f.super.BlockBytes)
	f.metadata.most, f.fragments.most = cachedMetadata, cachedFragmentBytes/int(f.super.BlockBytes)
	f.unpack, err = decoderOf(f.super.Compression)
	return f, err
}

func (f *FS) readAt(p []byte, at uint64) error {
	if at > f.super.Bytes || uint64(len(p)) > f.super.Bytes-at {
		return errDamaged
	}
	switch n, err := f.from.ReadAt(p, int64(at)); {
	case n == len(p):
		return nil
	case errors.Is(err, io.EOF):
		return errDamaged
	default:
		return err
	}
}

// block returns the content of a block in a part of room.
func (f *FS) block(room []byte, at uint64, size uint32, isPlain bool) ([]byte, error) {
	if size == 0 || int(size) > len(room) {
		return nil, errDamaged
	}
	if isPlain {
		return room[:size], f.readAt(room[:size], at)
	}
	if err := f.readAt(f.packed[:size], at); err != nil {
		return nil, err
	}
	switch n, err := f.unpack(f.packed[:size], room); {
	case errors.Is(err, errFiltered):
		return nil, err
	case err != nil || n == 0 || n > len(room):
		return nil, errDamaged
	default:
		return room[:n], nil
	}
}

// unpacked is a block, and the place of the one after it.
type unpacked struct {
	content []byte
	next    uint64
}

// recent keeps the blocks that were unpacked last, by their places.
type recent struct {
	most   int
	blocks map[uint64]unpacked
	order  []uint64
}

func (r *recent) get(at uint64, read func() (unpacked, error)) (unpacked, error) {
	if b, has := r.blocks[at]; has {
		return b, nil
	}
	b, err := read()
	if err != nil {
		return b, err
	}
	if r.blocks == nil {
		r.blocks = map[uint64]unpacked{}
	}
	if r.blocks[at], r.order = b, append(r.order, at); len(r.order) > r.most {
		delete(r.blocks, r.order[0])
		r.order = r.order[1:]
	}
	return b, nil
}

// cursor reads a table across its blocks. After an error it returns zeros.
type cursor struct {
	f *FS
	unpacked
	err error
}

// at returns a cursor for a reference, which is the place of a block in a table, and then 16 bits for an offset in it.
func (f *FS) at(table, reference uint64) *cursor {
	c := &cursor{f: f, unpacked: unpacked{next: table + reference>>16}}
	c.bytes(int(reference & 0xffff))
	return c
}

// record returns a cursor for an element of an array, of whose blocks there is a list.
func (f *FS) record(list uint64, index, count uint32, size uint64) *cursor {
	if index >= count {
		return &cursor{err: errDamaged}
	}
	var place [8]byte
	offset := uint64(index) * size
	if err := f.readAt(place[:], list+offset/metadataBytes*8); err != nil {
		return &cursor{err: err}
	}
	return f.at(binary.LittleEndian.Uint64(place[:]), offset%metadataBytes)
}

func (c *cursor) advance() {
	f, at := c.f, c.next
	c.unpacked, c.err = f.metadata.get(at, func() (unpacked, error) {
		var head [2]byte
		if err := f.readAt(head[:], at); err != nil {
			return unpacked{}, err
		}
		length := uint32(binary.LittleEndian.Uint16(head[:]))
		size := length &^ plainMetadata
		content, err := f.block(make([]byte, metadataBytes), at+2, size, length&plainMetadata != 0)
		return unpacked{content, at + 2 + uint64(size)}, err
	})
}

// bytes returns the next n, which the caller must not change.
func (c *cursor) bytes(n int) (p []byte) {
	if c.err == nil && n <= len(c.content) {
		p, c.content = c.content[:n], c.content[n:]
		return p
	}
	p = make([]byte, n)
	for rest := p; len(rest) > 0 && c.err == nil; {
		if len(c.content) == 0 {
			c.advance()
			continue
		}
		took := copy(rest, c.content)
		rest, c.content = rest[took:], c.content[took:]
	}
	return p
}

func (c *cursor) u16() uint16 { return binary.LittleEndian.Uint16(c.bytes(2)) }
func (c *cursor) u32() uint32 { return binary.LittleEndian.Uint32(c.bytes(4)) }
func (c *cursor) u64() uint64 { return binary.LittleEndian.Uint64(c.bytes(8)) }

// text reads a string whose length the image has stated.
func (c *cursor) text(length, most uint32) string {
	if c.require(length <= most); c.err != nil {
		return ""
	}
	return string(c.bytes(int(length)))
}

func (c *cursor) require(sound bool) {
	if !sound && c.err == nil {
		c.err = errDamaged
	}
}
