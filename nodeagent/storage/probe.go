package storage

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"fermata/imageio/vfs"
	"fermata/internal/account"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// probeStreams is how many reads or writes of a probe run at a time: as many as for a pack.
const probeStreams = 4

// probeDir lies beside the directories of packs. A file there would fail every listing of packs, in all releases.
const probeDir = "probe"

// Prober times plain writes and reads of the repository's file system. The zero value is ready.
type Prober struct {
	running atomic.Bool
}

// Probe is what a Prober is to do.
type Probe struct {
	Dir   string // of the repository
	Node  string
	Bytes uint64 // see api.CheckProbeBytes
	// Metadata asks for the times of operations on names, too.
	Metadata bool
	// Written is called between the write and the read.
	Written func() error
}

// Run writes a file without a name, reads it, and enters its results into found. It blocks while the file system
// hangs, and refuses other probes meanwhile. It calls Written only if there is something to read.
func (p *Prober) Run(ctx context.Context, probe Probe, found *api.StorageProbe) error {
	if !p.running.CompareAndSwap(false, true) {
		return fault.New(fault.Busy, "another probe of the storage has not ended")
	}
	defer p.running.Store(false)
	owner, err := account.Of(probe.Dir) // it could not list a directory that root had made among the packs
	if err != nil {
		return err
	}
	return owner.Do(func() error { return probe.run(ctx, found) })
}

func (probe Probe) run(ctx context.Context, found *api.StorageProbe) (err error) {
	dir := filepath.Join(probe.Dir, "packs") // the file inherits their striping; see imageio/FORMAT.md
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return &os.PathError{Op: "statfs", Path: dir, Err: err}
	}
	found.SizeBytes, found.FreeBytes = st.Blocks*uint64(st.Frsize), st.Bavail*uint64(st.Frsize)
	if probe.Metadata {
		if found.Metadata, err = timeMetadata(ctx, vfs.OS{}, filepath.Join(dir, probeDir), probe.Node); err != nil {
			return err
		}
	}
	if probe.Bytes == 0 {
		return nil
	}
	if found.SizeBytes > 0 && probe.Bytes > found.FreeBytes/2 {
		return fault.New(fault.NoSpace, "%s would take more than half of the %s that are free",
			text.Bytes(probe.Bytes), text.Bytes(found.FreeBytes))
	}
	f, err := createDirect(filepath.Join(dir, probeDir, probe.Node))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	var buffers [probeStreams]*vfs.Buffer
	for i := range buffers {
		buffers[i] = vfs.NewBuffer()
		defer buffers[i].Release()
		_, _ = rand.Read(buffers[i][:]) // it never fails
	}
	// each returns the microseconds for a transfer of every block, and then last.
	each := func(transfer func([]byte, int64) (int, error), last func() error) (uint64, error) {
		begun := time.Now()
		var next atomic.Uint64
		g, ctx := errgroup.WithContext(ctx)
		for _, b := range buffers {
			g.Go(func() (err error) {
				for end := next.Add(vfs.BufferBytes); end <= probe.Bytes && err == nil; end = next.Add(vfs.BufferBytes) {
					if err = context.Cause(ctx); err == nil {
						_, err = transfer(b[:], int64(end-vfs.BufferBytes))
					}
				}
				return err
			})
		}
		if err := g.Wait(); err != nil {
			return 0, err
		}
		if err := last(); err != nil {
			return 0, err
		}
		return uint64(time.Since(begun).Microseconds()), nil
	}
	write := func(b []byte, at int64) (int, error) {
		for i := 0; i < len(b); i += vfs.DirectAlign { // so that a server finds no equal blocks
			binary.LittleEndian.PutUint64(b[i:], uint64(at)+uint64(i))
		}
		return f.WriteAt(b, at)
	}
	if found.WriteUs, err = each(write, f.Sync); err != nil {
		return err
	}
	if err := probe.Written(); err != nil {
		return err
	}
	found.ReadUs, err = each(f.ReadAt, func() error { return nil })
	return err
}

// createDirect creates a file that bypasses the page cache, and removes its name. If the process dies in between, the
// next call removes the empty file. Network file systems lack O_TMPFILE.
func createDirect(path string) (*os.File, error) {
	if err := os.Mkdir(filepath.Dir(path), 0o750); err != nil && !errors.Is(err, fs.ErrExist) { // as for packs
		return nil, err
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	if err := os.Remove(path); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETFL, unix.O_DIRECT); err != nil {
		return nil, errors.Join(fault.Wrap(fault.Mismatch, err, "the file system refuses O_DIRECT"), f.Close())
	}
	return f, nil
}
