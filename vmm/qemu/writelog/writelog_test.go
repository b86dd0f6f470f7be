package writelog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"testing"
)

const diskSectors = 3 * chunkBytes / SectorBytes

// recorder writes a log as QEMU does.
type recorder struct {
	log     []byte
	entries uint64
}

func newRecorder() *recorder { return &recorder{log: make([]byte, SectorBytes)} }

func sectorOf(numbers ...uint64) (sector []byte) {
	for _, n := range numbers {
		sector = binary.LittleEndian.AppendUint64(sector, n)
	}
	return append(sector, make([]byte, SectorBytes-len(sector))...)
}

func (r *recorder) write(sector int, data []byte) {
	r.log = append(append(r.log, sectorOf(uint64(sector), uint64(len(data)/SectorBytes))...), data...)
	r.entries++
}

func (r *recorder) flush() {
	r.log = append(r.log, sectorOf(0, 0, flushFlag)...)
	r.entries++
	copy(r.log, sectorOf(magic, version, r.entries, SectorBytes))
}

func read(log []byte) (*Log, error) {
	return Read(bytes.NewReader(log), int64(len(log)), diskSectors*SectorBytes)
}

// TestReplay compares the result with a disk that has received only the surviving writes. Each write has a byte of
// its own.
func TestReplay(t *testing.T) {
	const flushedWrites, allWrites = 20, 40
	random, r := rand.New(rand.NewPCG(1, 2)), newRecorder()
	before := bytes.Repeat([]byte{0xff}, diskSectors*SectorBytes)
	all, flushed := bytes.Clone(before), []byte(nil)
	var atRisk int64
	for i := range allWrites {
		if i == flushedWrites {
			r.flush()
			flushed, atRisk = bytes.Clone(all), 0
		}
		sector := random.IntN(diskSectors)
		data := bytes.Repeat([]byte{byte(i)}, SectorBytes*min(1+random.IntN(400), diskSectors-sector))
		r.write(sector, data)
		atRisk += int64(copy(all[sector*SectorBytes:], data))
	}
	l, err := read(r.log)
	if err != nil || len(l.Flushes()) != 1 || l.Flushes()[0] != flushedWrites {
		t.Fatalf("%+v, %v, want one flush, as entry %d", l, err, flushedWrites)
	}
	cut := func(survives func() bool) ([]byte, Loss) {
		disk, seen := bytes.Clone(all), map[int64]bool{}
		loss, err := l.Replay(Cut{flushedWrites, survives, bytes.NewReader(before)}, func(p []byte, off int64) error {
			for at := off; at < off+int64(len(p)); at += SectorBytes {
				if seen[at] {
					t.Errorf("the sector at %d was put twice", at)
				}
				seen[at] = true
			}
			copy(disk[off:], p)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		return disk, loss
	}
	const unflushed = allWrites - flushedWrites
	if disk, loss := cut(nil); !bytes.Equal(disk, flushed) || loss != (Loss{unflushed, unflushed, atRisk}) {
		t.Errorf("%+v, want %d bytes lost, and the disk as it was at the flush", loss, atRisk)
	}
	if disk, loss := cut(func() bool { return true }); !bytes.Equal(disk, all) || loss != (Loss{Unflushed: unflushed}) {
		t.Errorf("%+v, want nothing lost", loss)
	}
	torn := func(seed uint64) []byte {
		coin := rand.New(rand.NewPCG(seed, 0))
		disk, _ := cut(func() bool { return coin.IntN(2) == 0 })
		return disk
	}
	disk := torn(1)
	if !bytes.Equal(disk, torn(1)) || bytes.Equal(disk, torn(2)) {
		t.Error("the seed does not determine the torn disk")
	}
	for at := 0; at < len(disk); at += SectorBytes {
		if b := disk[at]; b != flushed[at] && (b < flushedWrites || b >= allWrites) {
			t.Fatalf("the sector at %d holds write %d, want %d or an unflushed one", at, b, flushed[at])
		}
	}
}

func TestRead_IncompleteLogs(t *testing.T) {
	r := newRecorder()
	r.write(1, make([]byte, SectorBytes))
	r.flush()
	flushedEnd := len(r.log)
	r.write(2, make([]byte, 2*SectorBytes))
	with := func(at int, sector []byte) []byte {
		log := bytes.Clone(r.log)
		copy(log[at:], sector)
		return log
	}
	const damaged = -1
	for name, c := range map[string]struct {
		log     []byte
		entries int
	}{
		"whole":                 {r.log, 3},
		"empty":                 {nil, 0},
		"never flushed":         {with(0, sectorOf())[:3*SectorBytes], 1},
		"short after the flush": {r.log[:len(r.log)-1], 2},
		"hole after the flush":  {with(flushedEnd, sectorOf()), 2},
		"hole before the flush": {with(SectorBytes, sectorOf()), damaged},
		"beyond the disk":       {with(flushedEnd, sectorOf(diskSectors-1, 2)), damaged},
		"discard":               {with(flushedEnd, sectorOf(1, 1, 4)), damaged},
		"another file":          {with(0, sectorOf(1)), damaged},
	} {
		l, err := read(c.log)
		if c.entries == damaged && !errors.Is(err, ErrDamaged) ||
			c.entries != damaged && (err != nil || len(l.entries) != c.entries) {
			t.Errorf("%s: %+v, %v, want %d entries", name, l, err, c.entries)
		}
	}
}

func FuzzRead(f *testing.F) {
	r := newRecorder()
	r.write(1, make([]byte, SectorBytes))
	r.flush()
	f.Add(r.log)
	before := bytes.NewReader(make([]byte, diskSectors*SectorBytes))
	f.Fuzz(func(t *testing.T, log []byte) {
		l, err := read(log)
		if err != nil {
			return
		}
		if _, err := l.Replay(Cut{Before: before}, func([]byte, int64) error { return nil }); err != nil {
			t.Errorf("replay a log that was accepted: %v", err)
		}
	})
}
