package main

import (
	"encoding/binary"
	"io"
	"math/bits"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/experiments/walk/internal/image/content"
)

// The blocks of a request, and the numbers that each disk has in an answer.
const runBlocks, diskNumbers = 32, 2048

// disk knows a hash of every block of one of the guest's own disks. It learns them when it boots.
type disk struct {
	*witness
	index  int
	device *os.File
	hashes []uint64
	data   []byte // aligned, for O_DIRECT
}

func openDisk(w *witness, index int, path string) (d *disk, err error) {
	d = &disk{witness: w, index: index}
	if d.data, err = mapMemory(runBlocks*content.Page, 0); err != nil {
		return nil, err
	}
	if d.device, err = os.OpenFile(path, os.O_RDWR|unix.O_DIRECT, 0); err != nil {
		return nil, err
	}
	size, err := d.device.Seek(0, io.SeekEnd)
	d.hashes = make([]uint64, size/content.Page)
	for at := 0; at < len(d.hashes); at += runBlocks {
		d.transfer(d.device.ReadAt, at, runBlocks)
		d.learn(at, runBlocks)
	}
	return d, err
}

// insist repeats a request until it succeeds, so that an injected error leaves no doubt about the contents.
func insist(request func() error) {
	for request() != nil {
		time.Sleep(tickEvery)
	}
}

func (d *disk) transfer(how func([]byte, int64) (int, error), at, n int) {
	insist(func() error {
		_, err := how(d.data[:n*content.Page], int64(at)*content.Page)
		return err
	})
}

func (d *disk) block(i int) []byte { return d.data[i*content.Page:][:content.Page] }

func (d *disk) hash(i int) (h uint64) {
	for b := d.block(i); len(b) >= 8; b = b[8:] {
		h = (bits.RotateLeft64(h, 5) + binary.LittleEndian.Uint64(b)) * 0x100000001b3
	}
	return h
}

func (d *disk) learn(at, n int) {
	for i := range n {
		d.hashes[at+i] = d.hash(i)
	}
}

func (d *disk) check(at, n int) {
	d.transfer(d.device.ReadAt, at, n)
	for i := range n {
		if d.hashes[at+i] != d.hash(i) {
			d.wrong("block", d.index*diskNumbers+at+i)
		}
	}
}

func (d *disk) checkAll() {
	for at := 0; at < len(d.hashes); at += runBlocks {
		d.check(at, runBlocks)
	}
}

func (d *disk) change() {
	how, n := d.below(8), 1+d.below(4)
	if how < 2 {
		n = 1 + d.below(runBlocks)
	}
	at := d.below(len(d.hashes) - n + 1)
	d.check(at, n)
	if clear(d.data[:n*content.Page]); how == 0 {
		insist(func() error {
			const mode = unix.FALLOC_FL_ZERO_RANGE | unix.FALLOC_FL_KEEP_SIZE
			return unix.Fallocate(int(d.device.Fd()), mode, int64(at)*content.Page, int64(n)*content.Page)
		})
	} else {
		for i := range n {
			content.Fill(d.block(i), d.draw())
		}
		d.transfer(d.device.WriteAt, at, n)
	}
	if d.learn(at, n); how == 7 {
		insist(d.device.Sync)
	}
}
