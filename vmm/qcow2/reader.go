package qcow2

import (
	"bytes"
	"compress/flate"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"

	"fermata/imageio/extent"
)

// ErrDamaged: the tables or the data of an image are invalid, or its file is incomplete.
var ErrDamaged = errors.New("damaged qcow2 image")

const (
	compressedFlag = 1 << 62
	offsetMask     = 1<<56 - 1<<9 // of an entry of an L1 or L2 table
	subclusters    = 32           // of a cluster, in an image with extended L2 entries
	maxL1Entries   = 4 << 20      // see maxDisk
	zstdType       = 1            // compression type in the header

	// maxExtents limits the memory for each result of Map, to 256 MiB.
	maxExtents = 1 << 24
)

// Reader reads the disk in an image that nobody writes to. It trusts nothing in the file, and reads
// the tables anew in each call, so it needs little memory.
//
// Concurrency: safe for use by several goroutines.
type Reader struct {
	file, backing io.ReaderAt

	size     int64 // of the disk
	bits     uint32
	cluster  int64 // 2^bits bytes
	entry    int64 // size of an L2 entry: 8 bytes, or 16 with subclusters
	l1       int64 // offset of the L1 table
	withZstd bool  // compressed clusters use zstd, not deflate
}

// NewReader returns a reader of the image in file. backing provides the clusters that the image does
// not hold. They are zeros beyond its end, or if it is nil.
//
// On error: ErrCorrupt, ErrRefused, ErrDamaged, or the error of file.
func NewReader(file, backing io.ReaderAt) (*Reader, error) {
	h, err := Read(file)
	if err == nil {
		err = h.Check()
	}
	if err != nil {
		return nil, err
	}
	// QEMU ignores an incomplete last sector.
	r := &Reader{file: file, backing: backing, size: int64(h.Size) &^ 511, entry: 8, withZstd: h.Incompatible&featureCompression != 0}
	var head [headerV3 + 1]byte
	if err := r.readFile(head[:], 0); err != nil {
		return nil, err
	}
	if r.bits, err = clusterBits(head[:]); err != nil {
		return nil, err
	}
	if h.Incompatible&featureExtendedL2 != 0 {
		r.entry = 16
	}
	r.cluster, r.l1 = 1<<r.bits, int64(binary.BigEndian.Uint64(head[40:]))
	switch entries := int64(binary.BigEndian.Uint32(head[36:])); {
	case entries > maxL1Entries || h.Size > uint64(entries*r.tableCovers()) || r.l1&^offsetMask != 0 || r.l1%r.cluster != 0:
		return nil, fmt.Errorf("%w: impossible L1 table of %d entries at %d for %d bytes", ErrCorrupt, entries, r.l1, h.Size)
	case r.withZstd && head[headerV3] != zstdType:
		return nil, fmt.Errorf("%w: it uses the unknown compression type %d", ErrRefused, head[headerV3])
	}
	return r, nil
}

// Size returns the size of the disk in bytes.
func (r *Reader) Size() int64 { return r.size }

// tableCovers returns how many bytes of the disk an L2 table describes.
func (r *Reader) tableCovers() int64 { return r.cluster / r.entry * r.cluster }

// readFile fills p from the file. QEMU reads zeros beyond the end of a file, which would hide an
// interrupted download.
func (r *Reader) readFile(p []byte, off int64) error {
	n, err := r.file.ReadAt(p, off)
	switch {
	case n == len(p):
		return nil
	case errors.Is(err, io.EOF):
		return fmt.Errorf("%w: it refers to offset %d, beyond the end of its file, so it is truncated", ErrDamaged, off+int64(n))
	default:
		return err
	}
}

// origin says where the bytes of a piece come from.
type origin int

const (
	fromBacking origin = iota
	fromZeros
	fromFile
	fromCompressed
)

// piece is a part of the disk with one origin.
type piece struct {
	extent.Extent
	origin origin
	entry  uint64 // of its cluster in the L2 table
}

// walk calls visit for the pieces of e, which is inside the disk, in ascending order.
func (r *Reader) walk(e extent.Extent, visit func(piece) error) error {
	within := func(p piece) error {
		if p.Extent = p.Intersect(e); p.Empty() {
			return nil
		}
		return visit(p)
	}
	for i := e.Off / r.tableCovers(); i < ceilDiv(e.End(), r.tableCovers()); i++ {
		part := e.Intersect(extent.Extent{Off: i * r.tableCovers(), Len: r.tableCovers()})
		if err := r.walkTable(i, part.RoundOut(r.cluster), within); err != nil {
			return err
		}
	}
	return nil
}

// walkTable visits the pieces of e, which consists of whole clusters of L2 table i.
func (r *Reader) walkTable(i int64, e extent.Extent, visit func(piece) error) error {
	var l1 [8]byte
	if err := r.readFile(l1[:], r.l1+8*i); err != nil {
		return err
	}
	table := int64(binary.BigEndian.Uint64(l1[:]) & offsetMask)
	if table == 0 {
		return visit(piece{Extent: e, origin: fromBacking})
	}
	if table%r.cluster != 0 {
		return fmt.Errorf("%w: L2 table %d does not begin at a cluster", ErrDamaged, i)
	}
	entries := make([]byte, e.Len/r.cluster*r.entry)
	if err := r.readFile(entries, table+e.Off%r.tableCovers()/r.cluster*r.entry); err != nil {
		return err
	}
	for off := e.Off; len(entries) > 0; off, entries = off+r.cluster, entries[r.entry:] {
		if err := r.walkCluster(off, entries[:r.entry], visit); err != nil {
			return err
		}
	}
	return nil
}

// walkCluster visits the pieces of the cluster at off, which has the given L2 entry.
func (r *Reader) walkCluster(off int64, entry []byte, visit func(piece) error) error {
	p := piece{Extent: extent.Extent{Off: off, Len: r.cluster}, entry: binary.BigEndian.Uint64(entry)}
	if p.entry&compressedFlag != 0 {
		p.origin = fromCompressed
		return visit(p)
	}
	at := int64(p.entry & offsetMask)
	var zeros, held uint32 // one bit for each piece
	switch {
	case len(entry) > 8:
		zeros, held = binary.BigEndian.Uint32(entry[8:]), binary.BigEndian.Uint32(entry[12:])
		p.Len /= subclusters
	case p.entry&zeroFlag != 0:
		zeros = 1
	case at != 0:
		held = 1
	}
	if at%r.cluster != 0 || zeros&held != 0 || held != 0 && at == 0 {
		return fmt.Errorf("%w: invalid L2 entry %x for offset %d", ErrDamaged, entry, off)
	}
	for ; p.Off < off+r.cluster; p.Off, zeros, held = p.End(), zeros>>1, held>>1 {
		switch {
		case zeros&1 != 0:
			p.origin = fromZeros
		case held&1 != 0:
			p.origin = fromFile
		default:
			p.origin = fromBacking
		}
		if err := visit(p); err != nil {
			return err
		}
	}
	return nil
}

// Map returns the parts of the disk for which the file has data, and those that it marks as zeros.
// The rest comes from the backing file.
func (r *Reader) Map(ctx context.Context) (data, zeros extent.Set, err error) {
	err = r.walk(extent.Extent{Len: r.size}, func(p piece) error {
		if p.origin == fromZeros {
			zeros.Add(p.Extent)
		} else if p.origin != fromBacking {
			data.Add(p.Extent)
		}
		if max(data.Count(), zeros.Count()) > maxExtents {
			return fmt.Errorf("%w: it has more than %d extents", ErrRefused, maxExtents)
		}
		return ctx.Err()
	})
	return data, zeros, err
}

// ReadAt implements io.ReaderAt. off is an offset of the disk.
func (r *Reader) ReadAt(b []byte, off int64) (int, error) {
	if off < 0 || off >= r.size {
		return 0, io.EOF
	}
	e := extent.Extent{Off: off, Len: min(int64(len(b)), r.size-off)}
	if err := r.walk(e, func(p piece) error { return r.readPiece(b[p.Off-off:][:p.Len], p) }); err != nil {
		return 0, err
	}
	if e.Len < int64(len(b)) {
		return int(e.Len), io.EOF
	}
	return len(b), nil
}

func (r *Reader) readPiece(b []byte, p piece) error {
	switch {
	case p.origin == fromFile:
		return r.readFile(b, int64(p.entry&offsetMask)+p.Off%r.cluster)
	case p.origin == fromCompressed:
		return r.readCompressed(b, p)
	case p.origin == fromBacking && r.backing != nil:
		n, err := r.backing.ReadAt(b, p.Off)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		b = b[n:]
	}
	clear(b)
	return nil
}

// compressedAt returns where the compressed cluster with an L2 entry is in the file.
func (r *Reader) compressedAt(entry uint64) (at, length int64) {
	// The entry has an offset, and above it the number of further sectors that the data reaches
	// into. So other bytes may follow the data, or the file may end before the last sector does.
	offsetBits := 62 - (r.bits - 8)
	at, sectors := int64(entry&(1<<offsetBits-1)), int64(entry&(compressedFlag-1)>>offsetBits)
	return at, (sectors+1)*512 - at%512
}

func (r *Reader) readCompressed(b []byte, p piece) error {
	at, length := r.compressedAt(p.entry)
	stored := make([]byte, length)
	n, err := r.file.ReadAt(stored, at)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	cluster := make([]byte, r.cluster)
	if err := r.decompress(cluster, bytes.NewReader(stored[:n])); err != nil {
		// The cause is not wrapped, because io.EOF would look like the end of the disk.
		return fmt.Errorf("%w: compressed cluster for offset %d: %v", ErrDamaged, p.Off, err)
	}
	copy(b, cluster[p.Off%r.cluster:])
	return nil
}

func (r *Reader) decompress(cluster []byte, from io.Reader) error {
	if !r.withZstd {
		_, err := io.ReadFull(flate.NewReader(from), cluster)
		return err
	}
	const maxWindow = 8 << 20 // which every decoder should support (RFC 8878, section 3.1.1.1.2)
	d, err := zstd.NewReader(from, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxWindow))
	if err != nil {
		return err
	}
	defer d.Close()
	_, err = io.ReadFull(d, cluster)
	return err
}
