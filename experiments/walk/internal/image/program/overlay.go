package main

import (
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/experiments/walk/internal/image/content"
	"fermata/internal/atomicfile"
)

const (
	fileSectors = content.StateBytes / content.Sector
	sectors     = content.StateFiles * fileSectors
	// ledger holds the marks that were durable when it was written.
	ledger = "/state/ledger"
)

// overlay changes files of the image in place, and knows the mark of each of their sectors. Marks grow, so after a boot
// none may be below that in the ledger, whatever a power cut has lost.
type overlay struct {
	*witness
	marks  [sectors]uint64
	synced bool   // there is a ledger, so content.Doomed is deleted
	data   []byte // aligned, for O_DIRECT
}

func newOverlay(w *witness) (o *overlay, err error) {
	o = &overlay{witness: w}
	if o.data, err = mapMemory(content.StateBytes, 0); err != nil {
		return nil, err
	}
	durable := make([]byte, 8*sectors)
	if err := readWhole(ledger, durable); !errors.Is(err, fs.ErrNotExist) {
		o.synced = !o.failed("ledger", 0, err)
	}
	for file := range content.StateFiles {
		o.read(file, func(sector int, mark uint64) bool {
			o.marks[sector] = mark
			return mark >= binary.LittleEndian.Uint64(durable[8*sector:])
		})
	}
	return o, nil
}

// read reads a file, each of whose sectors must be whole and have a mark that fits.
func (o *overlay) read(file int, fits func(sector int, mark uint64) bool) {
	first := file * fileSectors
	if o.failed("file", first, readWhole(content.State(file), o.data)) {
		return
	}
	for i := range fileSectors {
		if mark, whole := content.MarkOf(o.data[i*content.Sector:], first+i); !whole || !fits(first+i, mark) {
			o.wrong("file", first+i)
		}
	}
}

func (o *overlay) check(file int) {
	o.read(file, func(sector int, mark uint64) bool { return mark == o.marks[sector] })
}

// checkAll also writes all changes to the disk, so that they can leave the cache.
func (o *overlay) checkAll() {
	for file := range content.StateFiles {
		o.check(file)
	}
	if o.synced {
		o.failed("whiteout", 1, absent(content.Doomed))
	}
	o.failed("file", 0, syncState())
}

func (o *overlay) change() {
	file, n := o.below(content.StateFiles), 1+o.below(64)
	at := o.below(fileSectors - n + 1)
	first := file*fileSectors + at
	o.check(file)
	for i := range n {
		mark := &o.marks[first+i]
		*mark = (*mark>>32+1)<<32 | o.draw()>>32
		content.FillSector(o.data[i*content.Sector:], first+i, *mark)
	}
	flags := os.O_WRONLY
	if o.below(2) == 0 { // it reaches the disk without a flush, so that a power cut has writes to lose
		flags |= unix.O_DIRECT
	}
	f, err := os.OpenFile(content.State(file), flags, 0)
	if err == nil {
		_, err = f.WriteAt(o.data[:n*content.Sector], int64(at)*content.Sector)
		err = errors.Join(err, f.Close())
	}
	if !o.failed("file", first, err) && o.below(6) == 0 {
		o.synced = !o.failed("ledger", 0, o.writeLedger())
	}
}

func (o *overlay) writeLedger() error {
	marks, err := binary.Append(nil, binary.LittleEndian, o.marks[:])
	if err := errors.Join(err, os.RemoveAll(content.Doomed), syncState(), syncFile(filepath.Dir(ledger))); err != nil {
		return err
	}
	return atomicfile.Write(ledger, marks, atomicfile.Options{Sync: true})
}

func syncState() (err error) {
	for file := range content.StateFiles {
		err = errors.Join(err, syncFile(content.State(file)))
	}
	return err
}

func syncFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
