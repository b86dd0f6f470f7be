package qcow2

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"math/bits"
	"os"

	"fermata/imageio/extent"
)

// Overlay describes an image file that holds some clusters of a disk. QEMU reads the others from
// the backing file.
type Overlay struct {
	Size          int64    // size of the disk, bytes; a multiple of 512
	Backing       string   // path of the backing file; empty: the other clusters are zeros
	BackingFormat string   // its format: raw or qcow2
	Held          Clusters // clusters that the file holds; nil: none
	NonZero       Clusters // clusters of the disk with bytes other than zeros; nil: none
}

const (
	tableEntries  = ClusterBytes / 8 // entries of an L2 table, which fills one cluster
	blockClusters = ClusterBytes / 2 // clusters whose references a refcount block counts

	// maxDisk is the size of the largest disk whose L1 table QEMU reads (QCOW_MAX_L1_SIZE in
	// block/qcow2.h).
	maxDisk = (32 << 20) / 8 * tableEntries * ClusterBytes

	copiedFlag = 1 << 63 // there is only one reference to the cluster, so QEMU may write to it
	zeroFlag   = 1       // the cluster reads as zeros and takes no space
)

// Layout is the plan of an Overlay's file:
//
//	header │ refcount table │ refcount blocks │ L1 table │ L2 tables │ data
//
// The data is in the order of the disk. Clusters of zeros are not part of it.
type Layout struct {
	overlay Overlay

	refcountTable, refcountBlocks, l1, l2, data, end int64 // where each part begins, in clusters

	before []int64 // by L2 table: number of clusters of data before those in the table
}

// Layout plans the file, without writing anything.
func (o Overlay) Layout() (*Layout, error) {
	switch {
	case o.Size < 0 || o.Size > maxDisk || o.Size%512 != 0:
		return nil, fmt.Errorf("overlay for a disk of %d bytes: want a multiple of 512, at most %d", o.Size, int64(maxDisk))
	case len(o.Backing) > maxBacking:
		return nil, fmt.Errorf("overlay: the path of its backing file has %d bytes, want at most %d", len(o.Backing), maxBacking)
	case o.Backing == "" && o.BackingFormat != "":
		return nil, fmt.Errorf("overlay: its backing file has format %.20q, but no path", o.BackingFormat)
	case o.Backing != "" && o.BackingFormat != "raw" && o.BackingFormat != "qcow2":
		return nil, fmt.Errorf("overlay: its backing file has format %.20q, want raw or qcow2", o.BackingFormat)
	}
	for _, c := range []Clusters{o.Held, o.NonZero} {
		if c != nil && int64(len(c)) != ClustersLen(o.Size) {
			return nil, fmt.Errorf("overlay for a disk of %d bytes: set of clusters has %d bytes, want %d", o.Size, len(c), ClustersLen(o.Size))
		}
	}
	return o.plan(), nil
}

// Empty plans the file of an empty disk of size bytes, a multiple of 512. It has no backing file.
func Empty(size int64) *Layout { return Overlay{Size: size}.plan() }

func (o Overlay) plan() *Layout {
	l := &Layout{overlay: o, refcountTable: 1, before: make([]int64, ceilDiv(o.Size, tableEntries*ClusterBytes))}
	var tables, data int64
	for i := range l.before {
		l.before[i] = data
		if first := int64(i) * tableEntries; l.hasTable(int64(i)) {
			tables++
			data += count(o.Held, o.NonZero, first, first+tableEntries)
		}
	}
	// The refcount blocks also count the references to themselves, so there may have to be more of
	// them than for the rest of the file.
	for blocks := int64(1); ; blocks++ {
		l.refcountBlocks = l.refcountTable + ceilDiv(blocks, tableEntries)
		l.l1 = l.refcountBlocks + blocks
		l.l2 = l.l1 + ceilDiv(int64(len(l.before)), tableEntries)
		l.data = l.l2 + tables
		l.end = l.data + data
		if l.end <= blocks*blockClusters {
			return l
		}
	}
}

// hasTable reports whether the file holds a cluster that L2 table i describes, so that it needs the
// table.
func (l *Layout) hasTable(i int64) bool {
	return count(l.overlay.Held, l.overlay.Held, i*tableEntries, (i+1)*tableEntries) > 0
}

// Bytes returns the size of the file, including holes.
func (l *Layout) Bytes() int64 { return l.end * ClusterBytes }

// TableBytes returns how many bytes WriteTables writes.
func (l *Layout) TableBytes() int64 { return l.data * ClusterBytes }

// Data returns the parts of the disk that the file holds after its tables, in whole clusters.
func (l *Layout) Data() (data extent.Set) {
	for i := range ceilDiv(l.overlay.Size, ClusterBytes) {
		if l.takesSpace(i) {
			data.Add(extent.Extent{Off: i * ClusterBytes, Len: ClusterBytes})
		}
	}
	return data
}

// WriteTables writes everything but the data to an empty file, and extends it to its size.
func (l *Layout) WriteTables(f *os.File) error {
	if err := f.Truncate(l.Bytes()); err != nil {
		return err
	}
	w := bufio.NewWriterSize(io.NewOffsetWriter(f, 0), 1<<20) // keeps the first error for Flush
	header := l.header()
	_, _ = w.Write(append(header, make([]byte, ClusterBytes-len(header))...))
	// table writes n entries, and zeros up to the end of the cluster.
	table := func(n int64, entry func(i int64) uint64) {
		for i := range ceilDiv(n, tableEntries) * tableEntries {
			var e uint64
			if i < n {
				e = entry(i)
			}
			_, _ = w.Write(binary.BigEndian.AppendUint64(w.AvailableBuffer(), e))
		}
	}
	table(l.l1-l.refcountBlocks, func(i int64) uint64 { return uint64(l.refcountBlocks+i) * ClusterBytes })
	// Each cluster of the file has one reference. An entry has the counts of four clusters.
	table((l.l1-l.refcountBlocks)*tableEntries, func(i int64) uint64 {
		const four = 1<<48 | 1<<32 | 1<<16 | 1
		return four &^ (1<<(16*(4-min(max(l.end-4*i, 0), 4))) - 1)
	})
	l2 := l.l2
	table(int64(len(l.before)), func(i int64) uint64 {
		if !l.hasTable(i) {
			return 0
		}
		l2++
		return uint64(l2-1)*ClusterBytes | copiedFlag
	})
	data := l.data
	for t := range int64(len(l.before)) {
		if !l.hasTable(t) {
			continue
		}
		table(tableEntries, func(i int64) uint64 {
			switch i += t * tableEntries; {
			case !l.overlay.Held.Has(i):
				return 0
			case !l.takesSpace(i):
				return zeroFlag
			}
			data++
			return uint64(data-1)*ClusterBytes | copiedFlag
		})
	}
	return w.Flush()
}

// header returns the header, its extensions and the path of the backing file.
func (l *Layout) header() []byte {
	const length = headerV3 + 8 // with the compression type
	var extension []byte
	var backingAt uint64 // 0: there is no backing file
	if l.overlay.Backing != "" {
		extension = binary.BigEndian.AppendUint32(nil, extensionBackingFormat)
		extension = binary.BigEndian.AppendUint32(extension, uint32(len(l.overlay.BackingFormat)))
		extension = append(extension, l.overlay.BackingFormat...)
		extension = append(extension, make([]byte, -len(extension)&7+8)...) // padding, and the end of the extensions
		backingAt = uint64(length + len(extension))
	}

	b := append(make([]byte, 0, ClusterBytes), magic...)
	for _, field := range []any{
		uint32(3), // version
		backingAt, uint32(len(l.overlay.Backing)),
		uint32(bits.TrailingZeros(ClusterBytes)),
		uint64(l.overlay.Size),
		uint32(0), // no encryption
		uint32(len(l.before)), uint64(l.l1 * ClusterBytes),
		uint64(l.refcountTable * ClusterBytes), uint32(l.refcountBlocks - l.refcountTable),
		uint32(0), uint64(0), // no snapshots
		uint64(0), uint64(0), uint64(0), // no features
		uint32(4), // reference counts have 2^4 bits
		uint32(length),
		uint64(0), // compressed clusters, of which there are none, would use zlib
	} {
		b, _ = binary.Append(b, binary.BigEndian, field) // cannot fail for numbers
	}
	return append(append(b, extension...), l.overlay.Backing...)
}

// Disk returns a destination for the content of the disk, which writes to the same file as
// WriteTables. It ignores clusters that are not in both Held and NonZero. Several goroutines may use
// it at once.
func (l *Layout) Disk(f io.WriterAt) io.WriterAt { return disk{l, f} }

type disk struct {
	*Layout
	file io.WriterAt
}

// WriteAt implements io.WriterAt. off is an offset of the disk.
func (d disk) WriteAt(p []byte, off int64) (int, error) {
	for done := 0; done < len(p); {
		at := off + int64(done)
		i := at / ClusterBytes
		// Clusters that follow each other on the disk do so in the file, too.
		end := i + 1
		for end*ClusterBytes < off+int64(len(p)) && d.takesSpace(end) == d.takesSpace(i) {
			end++
		}
		part := p[done:min(int64(len(p)), end*ClusterBytes-off)]
		if d.takesSpace(i) {
			if n, err := d.file.WriteAt(part, d.place(i)*ClusterBytes+at%ClusterBytes); err != nil {
				return done + n, err
			}
		}
		done += len(part)
	}
	return len(p), nil
}

// takesSpace reports whether the file has a place for the data of cluster i of the disk.
func (l *Layout) takesSpace(i int64) bool { return l.overlay.Held.Has(i) && l.overlay.NonZero.Has(i) }

// place returns the place of cluster i of the disk, which must take space.
func (l *Layout) place(i int64) int64 {
	return l.data + l.before[i/tableEntries] + count(l.overlay.Held, l.overlay.NonZero, i/tableEntries*tableEntries, i)
}
