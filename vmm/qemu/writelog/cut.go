package writelog

import (
	"io"
	"maps"
	"slices"

	"fermata/imageio/extent"
)

// chunkBytes is the size of the parts of a disk that Replay puts together in memory.
const chunkBytes = 1 << 20

// Cut describes a power cut.
type Cut struct {
	// Flushed is the number of entries at the beginning of the log that survive.
	Flushed uint64
	// Survives decides about one sector of a later write. Equal logs ask in the same order. If it is nil, none does.
	Survives func() bool
	// Before is the disk before the log's first entry. Only parts that were written are read.
	Before io.ReaderAt
}

// Loss says what a power cut has destroyed.
type Loss struct {
	Unflushed int   // number of writes that were at risk
	Writes    int   // those that have lost at least one sector
	Bytes     int64 // of all lost sectors
}

// Replay calls put for each part of the disk that an unflushed write has touched, with its content after the cut.
// Each sector is put once, so a disk on which Replay was interrupted shows a possible power cut, too.
func (l *Log) Replay(c Cut, put func(p []byte, off int64) error) (Loss, error) {
	return l.ReplayWhole(c, nil, put)
}

// ReplayWhole is Replay for writes that survive whole or not at all. Unless whole is nil, it replaces c.Survives, and
// has an entry for each of the Unflushed writes.
func (l *Log) ReplayWhole(c Cut, whole []bool, put func(p []byte, off int64) error) (Loss, error) {
	var loss Loss
	first := int(min(c.Flushed, uint64(len(l.entries))))
	atRisk, rank := map[int64]*chunk{}, map[int]int{} // rank: among the unflushed writes, by the number of the entry
	for i, e := range l.entries[first:] {
		if !e.Empty() {
			rank[first+i] = loss.Unflushed
			loss.Unflushed++
		}
		e.eachChunk(func(off int64, part extent.Extent) {
			if atRisk[off] == nil {
				atRisk[off] = &chunk{off: off}
			}
			atRisk[off].parts.Add(part)
		})
	}
	for i, e := range l.entries {
		e.eachChunk(func(off int64, part extent.Extent) {
			if ch := atRisk[off]; ch != nil && ch.parts.Overlaps(part) {
				ch.writes = append(ch.writes, i)
			}
		})
	}
	harmed, spares := map[int]bool{}, func(int) bool { return c.Survives != nil && c.Survives() }
	if whole != nil {
		spares = func(write int) bool { return whole[rank[write]] }
	}
	survives := func(write int) bool {
		if write < first || spares(write) {
			return true
		}
		harmed[write] = true
		loss.Writes, loss.Bytes = len(harmed), loss.Bytes+SectorBytes
		return false
	}
	content, written := make([]byte, chunkBytes), make([]byte, chunkBytes)
	for _, off := range slices.Sorted(maps.Keys(atRisk)) {
		ch := atRisk[off]
		for part := range ch.parts.All() {
			if _, err := c.Before.ReadAt(ch.slice(content, part), part.Off); err != nil {
				return loss, err
			}
		}
		if err := l.apply(ch, survives, content, written); err != nil {
			return loss, err
		}
		for part := range ch.parts.All() {
			if err := put(ch.slice(content, part), part.Off); err != nil {
				return loss, err
			}
		}
	}
	return loss, nil
}

// Unflushed returns the writes that follow so many entries, oldest first.
func (l *Log) Unflushed(flushed uint64) (writes []extent.Extent) {
	for _, e := range l.entries[min(flushed, uint64(len(l.entries))):] {
		if !e.Empty() {
			writes = append(writes, e.Extent)
		}
	}
	return writes
}

// chunk is a part of the disk with unflushed writes.
type chunk struct {
	off    int64
	parts  extent.Set // what they have touched
	writes []int      // numbers of all entries that overlap parts, oldest first
}

// slice returns a part of the disk in a buffer that holds the chunk.
func (ch *chunk) slice(buffer []byte, part extent.Extent) []byte {
	return buffer[part.Off-ch.off:][:part.Len]
}

// eachChunk calls f with the offset of each chunk that e touches, and the part of e in it.
func (e entry) eachChunk(f func(off int64, part extent.Extent)) {
	for off := e.Off - e.Off%chunkBytes; off < e.End(); off += chunkBytes {
		f(off, e.Intersect(extent.Extent{Off: off, Len: chunkBytes}))
	}
}

// apply copies the surviving sectors of a chunk's writes to content. It overwrites the buffer written.
func (l *Log) apply(ch *chunk, survives func(write int) bool, content, written []byte) error {
	for _, i := range ch.writes {
		e := l.entries[i]
		part := e.Intersect(extent.Extent{Off: ch.off, Len: chunkBytes})
		from, to := ch.slice(written, part), ch.slice(content, part)
		if _, err := l.file.ReadAt(from, e.data+part.Off-e.Off); err != nil {
			return err
		}
		for at := 0; at < len(from); at += SectorBytes {
			if survives(i) {
				copy(to[at:], from[at:at+SectorBytes])
			}
		}
	}
	return nil
}
