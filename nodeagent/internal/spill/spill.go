// Package spill keeps pieces of guest memory on the node's own disk for the length of a round.
//
// All pieces share one file without a name, which the kernel removes when the last piece is freed or the agent dies.
// Checksums and the key exist only in memory. Only Put waits for the disk without a limit.
package spill

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"
)

// PieceBytes is the size of each piece.
const PieceBytes = 2 << 20

const (
	// growBytes is how much of the file is allocated at a time. ext4 runs writes that allocate one after the other.
	growBytes = 32 * PieceBytes
	// A write that takes longer than slowWrite makes the disk count as hanging, until it ends.
	slowWrite = time.Second
	// retryAfter is how long the disk is left alone after a write has failed.
	retryAfter = 5 * time.Second
	// readBudget is how long a read may take.
	readBudget = 30 * time.Second
)

// Config holds what a Disk needs. All fields but Limit are required.
type Config struct {
	Dir     string
	Limit   int64                 // of the file's size; 0: none
	Room    func() (int64, error) // returns the free space on which nobody else counts; the file takes up to half
	Encrypt func() bool           // is asked for each piece
	Log     hclog.Logger
}

// Disk is the file and its places.
//
// Concurrency: safe for use by several goroutines.
type Disk struct {
	cfg    Config
	seal   *sealer
	readAt func(*os.File, []byte, int64) (int, error) // the method of os.File, except in tests

	slow atomic.Int32 // number of writes that have exceeded slowWrite

	growing sync.Mutex // held while the file is created or enlarged, which may hang; taken before mu

	mu      sync.Mutex
	file    *os.File  // nil without pieces; guarded by mu
	size    int64     // of the file; guarded by mu
	vacant  []int64   // offsets of its unused places; guarded by mu
	pieces  int       // with those that Put is still writing; guarded by mu
	retry   time.Time // before which no write should begin; guarded by mu
	warned  bool      // of a failed write, since the file was created; guarded by mu
	retired bool      // the disk has lost a piece; guarded by mu
}

// New returns a Disk. It does not touch the directory; see Check.
func New(cfg Config) *Disk { return &Disk{cfg: cfg, seal: newSealer(), readAt: (*os.File).ReadAt} }

// Ready reports whether Put is likely to succeed soon.
func (d *Disk) Ready() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return !d.retired && d.slow.Load() == 0 && !time.Now().Before(d.retry)
}

// Piece is data on the disk.
type Piece struct {
	disk  *Disk
	file  *os.File
	off   int64
	proof proof
}

// Put writes PieceBytes that begin at a page boundary. They must not change meanwhile.
func (d *Disk) Put(data []byte) (*Piece, error) {
	late := time.AfterFunc(slowWrite, func() { d.slow.Add(1) })
	defer func() {
		if !late.Stop() {
			d.slow.Add(-1)
		}
	}()
	p, err := d.place()
	if err == nil {
		if err = p.write(data); err != nil {
			p.Free()
		}
	}
	if err != nil {
		d.failed(err)
		return nil, err
	}
	return p, nil
}

func (p *Piece) write(data []byte) (err error) {
	if p.disk.cfg.Encrypt() {
		sealed := newBuffer()
		defer sealed.Release()
		p.proof, data = p.disk.seal.encrypt(sealed, data), sealed.Bytes()
	} else {
		p.proof = checksum(data)
	}
	_, err = p.file.WriteAt(data, p.off)
	return err
}

func (d *Disk) failed(err error) {
	d.mu.Lock()
	news := !d.warned
	d.retry, d.warned = time.Now().Add(retryAfter), true
	d.mu.Unlock()
	if news {
		d.cfg.Log.Warn("cannot spill old contents of memory, so guests may wait for the repository; "+
			"check that spill_dir exists and has room, or raise spill_mib or capture_mib", "dir", d.cfg.Dir, "error", err)
	}
}

// place returns an unused place.
func (d *Disk) place() (*Piece, error) {
	d.growing.Lock()
	defer d.growing.Unlock()
	d.mu.Lock()
	d.pieces++ // which keeps the file
	full, file, size := len(d.vacant) == 0, d.file, d.size
	d.mu.Unlock()
	var added int64
	var err error
	if full {
		file, added, err = d.grow(file, size)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.file == nil && file != nil && added > 0 {
		d.warned = false
	}
	d.file, d.size = file, size+added
	for off := d.size - PieceBytes; off >= size; off -= PieceBytes {
		d.vacant = append(d.vacant, off)
	}
	if err != nil {
		d.forget()
		return nil, err
	}
	last := len(d.vacant) - 1
	p := &Piece{disk: d, file: file, off: d.vacant[last]}
	d.vacant = d.vacant[:last]
	return p, nil
}

// grow enlarges a file, which it creates if that is nil. It also returns the file after an error.
func (d *Disk) grow(file *os.File, size int64) (_ *os.File, added int64, err error) {
	room, err := d.cfg.Room()
	if err != nil {
		return file, 0, err
	}
	most := (room + size) / 2
	if d.cfg.Limit > 0 {
		most = min(most, d.cfg.Limit)
	}
	if added = min(growBytes, (most-size)/PieceBytes*PieceBytes); added <= 0 {
		return file, 0, fmt.Errorf("its %d MiB are used up", size>>20)
	}
	if file == nil {
		if file, err = create(d.cfg.Dir); err != nil {
			return nil, 0, err
		}
	}
	// Without fallocate, as on ZFS, a write finds out whether there is room.
	if err := unix.Fallocate(int(file.Fd()), 0, size, added); err != nil && !errors.Is(err, unix.EOPNOTSUPP) {
		return file, 0, os.NewSyscallError("fallocate", err)
	}
	return file, added, nil
}

// Free gives the place of a piece back. Call it once.
func (p *Piece) Free() {
	d := p.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	d.vacant = append(d.vacant, p.off)
	d.forget()
}

// forget counts one piece less, and removes the file after the last. The caller holds mu.
func (d *Disk) forget() {
	if d.pieces--; d.pieces == 0 && d.file != nil {
		go func(f *os.File) { _ = f.Close() }(d.file) // it may hang, and nobody needs the data
		d.file, d.size, d.vacant = nil, 0, nil
	}
}

// Read returns the verified data of a piece. If the disk has lost that, it is not Ready again, so that it fails only
// one round. Free may be called meanwhile, once ctx has ended.
func (p *Piece) Read(ctx context.Context) (*Buffer, error) {
	b, read := newBuffer(), make(chan error, 1)
	go func() {
		_, err := p.disk.readAt(p.file, b.Bytes(), p.off)
		read <- err
	}()
	var err error
	select {
	case err = <-read:
	case <-ctx.Done():
	case <-time.After(readBudget):
		err = fmt.Errorf("the disk has not answered within %s", readBudget)
	}
	if ctx.Err() != nil { // the buffer is not released, because the read may still use it
		return nil, context.Cause(ctx)
	}
	if err == nil {
		err = p.disk.seal.verify(b, p.proof)
	}
	if err != nil {
		return nil, p.disk.retire(err)
	}
	return b, nil
}

func (d *Disk) retire(why error) error {
	d.mu.Lock()
	news := !d.retired
	d.retired = true
	d.mu.Unlock()
	if news {
		d.cfg.Log.Error("the node's disk has lost spilled memory; check it, and restart the agent to spill again",
			"dir", d.cfg.Dir, "error", why)
	}
	return fmt.Errorf("read spilled memory back from %s: %w; the next checkpoint does without that disk", d.cfg.Dir, why)
}
