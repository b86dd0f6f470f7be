package labrun

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"fermata/imageio/vfs/faultfs"
)

// FaultyRepository is a place for the repository of a lab, on a file system that fails on demand.
type FaultyRepository struct {
	Path string // for --repository
	fs   *faultfs.FS
	dir  string
}

// NewFaultyRepository mounts the file system in a new directory below parent. The caller must call End, after
// the lab has ended.
func NewFaultyRepository(parent string) (_ *FaultyRepository, err error) {
	dir, err := os.MkdirTemp(parent, "fermata-repository-")
	if err != nil {
		return nil, fmt.Errorf("make scratch directory: %w", err)
	}
	backing, point := filepath.Join(dir, "backing"), filepath.Join(dir, "mount")
	r := &FaultyRepository{Path: filepath.Join(point, "r"), dir: dir}
	if err = errors.Join(os.Mkdir(backing, 0o700), os.Mkdir(point, 0o700)); err == nil {
		r.fs, err = faultfs.Mount(backing, point)
	}
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	return r, nil
}

// Tidy removes the empty directories for packs, which writers create again. Each node lists all of them for each
// round and restart, and that is slow through FUSE. Nothing may write to the repository meanwhile.
func (r *FaultyRepository) Tidy() {
	dirs, _ := filepath.Glob(filepath.Join(r.Path, "packs", "??")) // well-formed
	for _, dir := range dirs {
		_ = syscall.Rmdir(dir) // fails unless it is empty
	}
}

// End unmounts the file system and removes its files.
func (r *FaultyRepository) End() error { return errors.Join(r.fs.Unmount(), os.RemoveAll(r.dir)) }

// BytesRead returns how much has been read from the repository.
func (r *FaultyRepository) BytesRead() int64 { return r.fs.Bytes(faultfs.Read) }

// SlowReads limits how fast the repository is read.
func (r *FaultyRepository) SlowReads(bytesPerSecond int64) { r.fs.SlowReads(bytesPerSecond) }

// BytesWritten returns how much has been written to the repository.
func (r *FaultyRepository) BytesWritten() int64 { return r.fs.Bytes(faultfs.Write) }

// SlowWrites limits how fast the repository is written.
func (r *FaultyRepository) SlowWrites(bytesPerSecond int64) { r.fs.Slow(0, bytesPerSecond) }

// Hang makes every operation wait until heal is called, which never fails.
func (r *FaultyRepository) Hang() (heal func() error) {
	gone := make(chan struct{})
	r.fs.Rule(func(faultfs.Op, string) faultfs.Fault { return faultfs.Fault{Wait: gone} })
	return sync.OnceValue(func() error {
		r.fs.Rule(nil)
		close(gone)
		return nil
	})
}

// Refuse makes every change fail with errno until heal is called, which never fails. EIO also hits reads.
func (r *FaultyRepository) Refuse(errno syscall.Errno) (heal func() error) {
	r.fs.Rule(func(op faultfs.Op, _ string) faultfs.Fault {
		if errno != syscall.EIO && (op == faultfs.Read || op == faultfs.Fsync) {
			return faultfs.Fault{}
		}
		return faultfs.Fault{Errno: errno}
	})
	return func() error {
		r.fs.Rule(nil)
		return nil
	}
}
