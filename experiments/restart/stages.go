package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"os"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/vfs"
	"fermata/vmm/descriptor"
)

// The stages without which no program could store memory in our format, or load it.
const (
	stageRead       = "read guest memory"
	stageHash       = "hash pages"
	stageTables     = "hash leaves and trailers"
	stageIndex      = "index"
	stageCopy       = "copy once"
	stageCompress   = "compress and checksum"
	stageDecompress = "decompress"
	stageFill       = "fill new pages"
)

var (
	storingStages = []string{stageRead, stageHash, stageTables, stageIndex, stageCopy, stageCompress, armWrite}
	loadingStages = []string{armRead, stageTables, stageIndex, stageDecompress, stageHash, stageFill}
)

const runPages = 64 // the default

// lane takes some leaves of a guest's memory through the stages, on one thread and with files of its own.
type lane struct {
	disk, memory *os.File // without names
	in, out      *vfs.Buffer
	scratch      []byte
	leaves       []storedLeaf
	ids          [object.Fanout]object.ID
	pages        [][]byte

	lapped time.Duration // processor time of the thread at the end of the last stage
	spent  map[string]time.Duration
}

// storedLeaf holds the new pages of one leaf, like a small pack.
type storedLeaf struct {
	id           pack.ID
	offset, size int64      // in lane.disk
	runs         []pack.Run // their offsets count from offset
	objects      []pack.Object
}

// lanes has one lane for each processor, because processors that share a core or a cache slow each other down, as they
// do for the agent.
type lanes []*lane

func newLanes(diskDir, memoryDir string) (all lanes, err error) {
	for range runtime.GOMAXPROCS(0) {
		l := &lane{in: vfs.NewBuffer(), out: vfs.NewBuffer()}
		l.scratch = make([]byte, pack.MaxStoredLen(runPages*object.PageBytes))
		clear(l.in[:])
		clear(l.out[:])
		all = append(all, l)
		if l.disk, err = os.OpenFile(diskDir, unix.O_TMPFILE|os.O_RDWR|unix.O_DIRECT, 0o600); err == nil {
			l.memory, err = os.OpenFile(memoryDir, unix.O_TMPFILE|os.O_RDWR, 0o600)
		}
		if err != nil {
			all.close()
			return nil, err
		}
	}
	return all, nil
}

func (all lanes) close() {
	for _, l := range all {
		_, _ = l.disk.Close(), l.memory.Close() // nothing in them is needed, and they may be nil
	}
}

// run lets all lanes work at the same time, and returns the processor time of each stage.
func (all lanes) run(work func(number int, l *lane) error) (map[string]time.Duration, error) {
	var g errgroup.Group
	for i, l := range all {
		g.Go(func() error {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			l.spent, l.lapped = map[string]time.Duration{}, threadTime()
			return work(i, l)
		})
	}
	err := g.Wait()
	sum := map[string]time.Duration{}
	for _, l := range all {
		for stage, d := range l.spent {
			sum[stage] += d
		}
	}
	return sum, err
}

func threadTime() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t) // every Linux has this clock
	return time.Duration(t.Nano())
}

// lap charges the time since the last call to a stage.
func (l *lane) lap(stage string) {
	now := threadTime()
	l.spent[stage] += now - l.lapped
	l.lapped = now
}

// store stores the content of a file.
func (all lanes) store(ctx context.Context, guest *os.File) (map[string]time.Duration, error) {
	info, err := guest.Stat()
	if err != nil {
		return nil, err
	}
	data, err := descriptor.Data(guest, 0, info.Size())
	if err != nil {
		return nil, err
	}
	encoder, err := pack.NewEncoder(pack.S2, len(all))
	if err != nil {
		return nil, err
	}
	known := index.New()
	known.Reserve(int(data.Bytes() / object.PageBytes))
	return all.run(func(number int, l *lane) error {
		for i := number; i < object.LeafCount(info.Size()); i += len(all) {
			leaf := extent.Extent{Off: int64(i) * object.LeafBytes, Len: object.LeafBytes}
			if err := errors.Join(ctx.Err(), l.read(guest, data.Within(leaf))); err != nil {
				return err
			}
			if err := l.write(l.choose(i, known), encoder); err != nil {
				return err
			}
		}
		defer l.lap(armWrite)
		return l.disk.Sync()
	})
}

// read sets pages to those in parts that are not all zeros.
func (l *lane) read(guest *os.File, parts extent.Set) error {
	defer l.lap(stageRead)
	var zeros [object.PageBytes]byte
	l.pages = l.pages[:0]
	for e := range parts.All() {
		into := l.in[e.Off%object.LeafBytes:][:e.Len]
		if _, err := guest.ReadAt(into, e.Off); err != nil {
			return err
		}
		for page := range slices.Chunk(into, object.PageBytes) {
			if !bytes.Equal(page, zeros[:]) {
				l.pages = append(l.pages, page)
			}
		}
	}
	return nil
}

// choose leaves only the new ones in pages, and returns them as a leaf without runs.
func (l *lane) choose(number int, known *index.Index) (leaf storedLeaf) {
	object.SumPages(l.ids[:len(l.pages)], l.pages)
	l.lap(stageHash)
	l.hashTables(len(l.pages))
	fresh := l.pages[:0]
	leaf.objects = make([]pack.Object, 0, len(l.pages))
	for i, page := range l.pages {
		if _, has := known.Lookup(l.ids[i]); !has {
			run, at := uint32(len(fresh)/runPages), uint32(len(fresh)%runPages*object.PageBytes)
			o := pack.Object{ID: l.ids[i], Kind: object.KindPage, Run: run, Offset: at, Length: object.PageBytes}
			fresh, leaf.objects = append(fresh, page), append(leaf.objects, o)
		}
	}
	l.pages = fresh
	binary.BigEndian.PutUint64(leaf.id[:], uint64(number))
	known.Add(leaf.id, leaf.objects)
	l.lap(stageIndex)
	return leaf
}

// hashTables hashes as many bytes as a leaf and a trailer have for some pages (imageio/FORMAT.md).
func (l *lane) hashTables(pages int) {
	const inLeaf, inTrailer = 32, 36
	object.Sum(l.scratch[:pages*(inLeaf+inTrailer)])
	l.lap(stageTables)
}

// write writes pages as the runs of a leaf.
func (l *lane) write(leaf storedLeaf, encoder *pack.Encoder) error {
	if len(l.pages) == 0 {
		return nil
	}
	out := l.out[:0]
	for pages := range slices.Chunk(l.pages, runPages) {
		at := len(out)
		for _, page := range pages {
			out = append(out, page...)
		}
		l.lap(stageCopy)
		run, err := encoder.Encode(l.scratch, out[at:])
		if err != nil {
			return err
		}
		if run.Algorithm != pack.Raw {
			out = append(out[:at], run.Stored...)
		}
		leaf.runs = append(leaf.runs, pack.Run{
			Offset: int64(at), StoredLen: uint32(len(run.Stored)), RawLen: uint32(run.RawLen), CRC: run.CRC,
			Algorithm: run.Algorithm,
		})
		l.lap(stageCompress)
	}
	if n := len(l.leaves); n > 0 {
		leaf.offset = l.leaves[n-1].offset + l.leaves[n-1].size
	}
	leaf.size = int64(len(out)+vfs.DirectAlign-1) / vfs.DirectAlign * vfs.DirectAlign
	l.leaves = append(l.leaves, leaf)
	defer l.lap(armWrite)
	_, err := l.disk.WriteAt(l.out[:leaf.size], leaf.offset)
	return err
}

// load brings what store has stored into new memory.
func (all lanes) load(ctx context.Context) (map[string]time.Duration, error) {
	known, objects := index.NewLowest(), 0
	for _, l := range all {
		objects += len(l.leaves) * object.Fanout
	}
	known.Reserve(objects)
	return all.run(func(_ int, l *lane) error {
		for _, leaf := range l.leaves {
			if err := errors.Join(ctx.Err(), l.load(leaf, known)); err != nil {
				return err
			}
		}
		return nil
	})
}

func (l *lane) load(leaf storedLeaf, known *index.Index) (err error) {
	if _, err := l.disk.ReadAt(l.in[:leaf.size], leaf.offset); err != nil {
		return err
	}
	l.lap(armRead)
	l.hashTables(len(leaf.objects))
	known.Add(leaf.id, leaf.objects)
	cursor := index.Cursor{Index: known}
	for _, o := range leaf.objects {
		cursor.Lookup(o.ID)
	}
	l.lap(stageIndex)
	for i, run := range leaf.runs {
		raw := l.in[run.Offset:][:run.StoredLen]
		if run.Algorithm != pack.Raw {
			if raw, err = new(pack.Decoder).Decode(l.scratch, run, raw); err != nil {
				return err
			}
			l.lap(stageDecompress)
		}
		l.pages = slices.AppendSeq(l.pages[:0], slices.Chunk(raw, object.PageBytes))
		object.SumPages(l.ids[:len(l.pages)], l.pages)
		for n := range l.pages {
			if l.ids[n] != leaf.objects[i*runPages+n].ID {
				return errors.New("the stages have loaded a page that they have not stored")
			}
		}
		l.lap(stageHash)
		if _, err := l.memory.Write(raw); err != nil {
			return err
		}
		l.lap(stageFill)
	}
	return nil
}
