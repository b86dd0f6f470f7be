package basefile

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"fermata/imageio/vfs"
)

// localLimit is how long Local waits for one answer of a file system.
const localLimit = 3 * vfs.DefaultPatience

// Local is the Finder of operators' commands. It opens a file at the path that the repository names,
// if that is a regular file or a block device of the right size. A forged path cannot disclose a
// file, because readers only accept pages whose hashes the repository had before.
type Local struct {
	// Elsewhere names files that Find recognises by their content.
	Elsewhere []string

	bounds vfs.Bounds
	found  sync.Map // from a SHA-256 to a path in Elsewhere
	read   sync.Map // paths in Elsewhere that found contains
}

// Open implements Finder.
func (l *Local) Open(ctx context.Context, f File) (*Reader, error) {
	if path, ok := l.found.Load(f.SHA256); ok {
		return l.open(ctx, path.(string), f.Size)
	}
	return l.open(ctx, f.Path, f.Size)
}

// Find implements Finder. If the file is not among Elsewhere, Open keeps using the hint.
func (l *Local) Find(ctx context.Context, f File) error {
	for _, path := range l.Elsewhere {
		if _, done := l.read.Load(path); done {
			continue
		}
		if err := l.identify(ctx, path, f.Size); err != nil && !errors.Is(err, ErrChanged) {
			return err
		}
	}
	return nil
}

func (l *Local) identify(ctx context.Context, path string, size int64) error {
	r, err := l.open(ctx, path, size)
	if err != nil {
		return err
	}
	defer r.Close()
	h, buf := sha256.New(), make([]byte, 4<<20)
	for off := int64(0); off < size; off += int64(len(buf)) {
		buf = buf[:min(int64(len(buf)), size-off)]
		if err := r.ReadAt(ctx, buf, off); err != nil {
			return err
		}
		h.Write(buf)
	}
	l.found.Store([sha256.Size]byte(h.Sum(nil)), path)
	l.read.Store(path, true)
	return nil
}

func (l *Local) open(ctx context.Context, path string, size int64) (*Reader, error) {
	return vfs.Call(ctx, &l.bounds, localLimit, "open", path, func() (*Reader, error) {
		file, err := openStorage(path)
		if err != nil {
			return nil, fmt.Errorf("open %q: %w", path, err)
		}
		end, err := file.Seek(0, io.SeekEnd) // stat(2) has no size for a block device
		if err == nil && end != size {
			err = fmt.Errorf("%w, and has %d bytes now", ErrChanged, end)
		}
		if err != nil {
			return nil, errors.Join(err, file.Close())
		}
		return &Reader{File: file, Bounds: &l.bounds, Limit: localLimit}, nil
	}, (*Reader).Close)
}

// openStorage opens a regular file or a block device. It checks the type first, because opening a
// pipe blocks, and opening another device may have side effects.
func openStorage(path string) (*os.File, error) {
	place, err := vfs.OpenFD(path, unix.O_PATH)
	if err != nil {
		return nil, err
	}
	defer unix.Close(place)
	var st unix.Stat_t
	if err := unix.Fstat(place, &st); err != nil {
		return nil, err
	}
	if kind := st.Mode & unix.S_IFMT; kind != unix.S_IFREG && kind != unix.S_IFBLK {
		return nil, errors.New("neither a regular file nor a block device")
	}
	fd, err := vfs.OpenFD(fmt.Sprintf("/proc/self/fd/%d", place), unix.O_RDONLY)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), path), nil
}
