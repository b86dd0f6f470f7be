// Package writelog reads the log of QEMU's blklogwrites filter, and works out what a disk holds after a power cut.
//
// The log consists of sectors, in the format of Linux's dm-log-writes (block/blklogwrites.c in QEMU). The first
// sector counts the entries. Each entry is a sector that describes a write or a flush, followed by the written data.
// QEMU appends an entry when the disk has completed the request, and answers the guest after that.
package writelog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"fermata/imageio/extent"
)

// SectorBytes is the size of the log's sectors, and the unit in which a write can be torn.
const SectorBytes = 512

const (
	magic     = 0x6a736677736872
	version   = 1
	flushFlag = 1
)

// ErrDamaged means that a log is incomplete, or is not what QEMU writes.
var ErrDamaged = errors.New("the log of the disk's writes is damaged")

// superblock is struct log_write_super.
type superblock struct {
	Magic, Version, Entries uint64
	SectorBytes             uint32
}

// header is struct log_write_entry, without its unused end.
type header struct{ Sector, Sectors, Flags uint64 }

// Counted returns the number of entries that the log had at its newest flush. QEMU may still be writing to it, but
// must update the count at flushes only (log-super-update-interval).
func Counted(log io.ReaderAt) (uint64, error) {
	var s superblock
	err := binary.Read(io.NewSectionReader(log, 0, SectorBytes), binary.LittleEndian, &s)
	switch {
	case errors.Is(err, io.EOF) || err == nil && s == superblock{}: // there was no flush
		return 0, nil
	case err != nil:
		return 0, err
	case s.Magic != magic || s.Version != version || s.SectorBytes != SectorBytes:
		return 0, fmt.Errorf("%w: it begins with %x", ErrDamaged, s)
	}
	return s.Entries, nil
}

// entry is a write, or a flush if it is empty.
type entry struct {
	extent.Extent       // of the disk
	data          int64 // position in the log
}

// Log is a complete log.
type Log struct {
	file    io.ReaderAt
	entries []entry
}

// Read reads the entries of a log of size bytes that belongs to a disk of diskSize bytes. It ignores unflushed
// entries from the first on for which QEMU has found no space.
//
// Preconditions: QEMU does not write to the log, and no discard has reached the filter.
func Read(file io.ReaderAt, size, diskSize int64) (*Log, error) {
	counted, err := Counted(file)
	if err != nil {
		return nil, err
	}
	l, sectors := &Log{file: file}, uint64(diskSize/SectorBytes)
	for at := int64(SectorBytes); at+SectorBytes <= size; {
		var h header
		if err := binary.Read(io.NewSectionReader(file, at, SectorBytes), binary.LittleEndian, &h); err != nil {
			return nil, err
		}
		if h == (header{}) {
			break
		}
		isWrite := h.Flags == 0 && h.Sectors > 0 && h.Sector < sectors && h.Sectors <= sectors-h.Sector
		if !isWrite && h != (header{Flags: flushFlag}) {
			return nil, fmt.Errorf("%w: entry %d is %+v", ErrDamaged, len(l.entries), h)
		}
		e := entry{extent.Extent{Off: int64(h.Sector) * SectorBytes, Len: int64(h.Sectors) * SectorBytes}, at + SectorBytes}
		if at = e.data + e.Len; at <= size {
			l.entries = append(l.entries, e)
		}
	}
	if found := uint64(len(l.entries)); found < counted {
		return nil, fmt.Errorf("%w: it has %d of %d entries; its file system may have been full", ErrDamaged, found, counted)
	}
	return l, nil
}

// Flushes returns the numbers of the entries that are flushes, in ascending order. The first entry has number 0.
func (l *Log) Flushes() (numbers []uint64) {
	for i, e := range l.entries {
		if e.Empty() {
			numbers = append(numbers, uint64(i))
		}
	}
	return numbers
}
