package vfs

import (
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"fermata/internal/rawfd"
)

// DirectAlign is the alignment that O_DIRECT requires of offsets, lengths and addresses on every file system that we
// know. A file system that wants more answers EINVAL, and is then used through the page cache.
const DirectAlign = 4096

// leastDirect is the size of the shortest transfer that is worth a wait for the device.
const leastDirect = 256 << 10

func suitsDirect(p []byte, off int64) bool {
	return len(p) >= leastDirect && len(p)%DirectAlign == 0 && off%DirectAlign == 0
}

// Overlapper is an optional interface of files that are open for writing. Use either WriteAt or Write for one file.
type Overlapper interface {
	// Overlap returns how many calls of WriteAt should run at a time. If that is less than 2, use Write.
	Overlap() int
	io.WriterAt
}

// overlap is how many direct writes hide the round trip to a server.
const overlap = 4

// Overlap implements Overlapper.
func (f *osFile) Overlap() int {
	var st unix.Statfs_t
	if !f.mayDirect || rawfd.With(f, func(fd int) error { return unix.Fstatfs(fd, &st) }) != nil {
		return 1
	}
	// These lock the file for each write that makes it longer (ext4_dio_write_checks, shmem_file_write_iter).
	if st.Type == unix.EXT4_SUPER_MAGIC || st.Type == unix.TMPFS_MAGIC {
		return 1
	}
	return overlap
}

// WriteAt implements Overlapper.
func (f *osFile) WriteAt(p []byte, off int64) (int, error) {
	direct, err := f.choose(suitsDirect(p, off))
	if err != nil {
		return 0, err
	}
	n, err := f.File.WriteAt(p, off)
	if direct && errors.Is(err, syscall.EINVAL) {
		if _, err := f.choose(false); err != nil {
			return 0, err
		}
		n, err = f.File.WriteAt(p, off)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.written = max(f.written, off+int64(n))
	return n, err
}

// choose sets O_DIRECT if the next write suits it, and reports whether it is set. After one write through the page
// cache, all later ones go that way.
func (f *osFile) choose(suits bool) (direct bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case f.cached:
	case suits && f.mayDirect:
		f.direct = f.direct || f.setDirect(true) == nil // a file system without direct I/O refuses the flag
		f.cached = !f.direct
	case f.direct:
		if err := f.setDirect(false); err != nil {
			return false, err
		}
		fallthrough
	default:
		f.direct, f.cached = false, true
	}
	return f.direct, nil
}

// onceReader is an optional interface of files that are open for reading; see ReadOnce.
type onceReader interface {
	readOnce(p []byte, off int64) (int, error)
}

// ReadOnce is ReadAt for bytes that nobody will need again soon. It reads around the page cache if the file allows
// that, if p and off are aligned, and unless the bytes are cached already. It may return transient errors that ReadAt
// would hide.
//
// On error other than io.EOF: an abandoned read may still write to p.
func ReadOnce(f File, p []byte, off int64) (int, error) {
	if r, ok := f.(onceReader); ok {
		return r.readOnce(p, off)
	}
	return f.ReadAt(p, off)
}

func (f *retryingFile) readOnce(p []byte, off int64) (int, error) { return ReadOnce(f.File, p, off) }

func (f *boundedFile) readOnce(p []byte, off int64) (int, error) {
	return await(f.fs, "read", f.name, func() (int, error) { return ReadOnce(f.file, p, off) }, nil)
}

// Overlap implements Overlapper.
func (f *boundedFile) Overlap() int {
	o, ok := f.file.(Overlapper)
	if !ok {
		return 1
	}
	n, _ := await(f.fs, "stat", f.name, func() (int, error) { return o.Overlap(), nil }, nil) // Write meets the error
	return n
}

// WriteAt implements Overlapper if the file does.
func (f *boundedFile) WriteAt(p []byte, off int64) (int, error) {
	o, ok := f.file.(Overlapper)
	if !ok {
		return 0, errors.ErrUnsupported
	}
	return await(f.fs, "write", f.name, func() (int, error) { return o.WriteAt(p, off) }, nil)
}

// directReader is a file that is open for reading, and that ReadOnce may read around the page cache.
type directReader struct {
	*os.File
	open   sync.Once
	direct *os.File // the same file with O_DIRECT; nil if that is not possible; set by open
}

func (f *directReader) readOnce(p []byte, off int64) (int, error) {
	if !suitsDirect(p, off) || f.isCached(off, len(p)) {
		return f.ReadAt(p, off)
	}
	f.open.Do(func() { // not by its name, which may have changed
		_ = rawfd.With(f, func(fd int) (err error) {
			f.direct, err = os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", fd), os.O_RDONLY|unix.O_DIRECT, 0)
			return err
		})
	})
	if f.direct == nil {
		return f.ReadAt(p, off)
	}
	n, err := f.direct.ReadAt(p, off)
	if errors.Is(err, syscall.EINVAL) { // also after a short read at the end of the file
		more, err := f.ReadAt(p[n:], off+int64(n))
		return n + more, err
	}
	return n, err
}

// isCached reports whether the page cache has most of a range. Linux tells from version 6.5 on (cachestat(2)).
func (f *directReader) isCached(off int64, n int) bool {
	var stat unix.Cachestat_t
	err := rawfd.With(f, func(fd int) error {
		return unix.Cachestat(uint(fd), &unix.CachestatRange{Off: uint64(off), Len: uint64(n)}, &stat, 0)
	})
	return err == nil && 2*int(stat.Cache)*os.Getpagesize() > n
}

// Close implements io.Closer.
func (f *directReader) Close() error {
	f.open.Do(func() {})
	if f.direct == nil {
		return f.File.Close()
	}
	return errors.Join(f.direct.Close(), f.File.Close())
}
