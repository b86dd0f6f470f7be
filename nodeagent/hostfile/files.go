package hostfile

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/vfs"
	"fermata/internal/benchguest"
	"fermata/vmm/descriptor"
)

const (
	// AnswerBudget is the usual limit for one call to a file system. It is three times as long as
	// the repository waits for a failover.
	AnswerBudget = 3 * vfs.DefaultPatience
	// closeBudget is how long Files waits for close(2), which asks the server on FUSE.
	closeBudget = time.Second
	// pieceBytes is how much of a file is read at a time. That takes some milliseconds.
	pieceBytes = 4 << 20
)

// Files opens and reads the files that Rules allow. They are often on a network file system, which
// may hang. So each call to the file system is abandoned when its context ends or after a limit.
//
// Concurrency: safe for use by several goroutines.
type Files struct {
	rules  Rules
	limit  time.Duration
	exempt []string // see Exempt
	// bounds has an entry for each allowed directory, so that calls that hang in one of them do not
	// use up the bounds of the others. "" stands for all other paths. Immutable.
	bounds map[string]*vfs.Bounds
}

// NewFiles returns a Files that waits at most limit for each answer of a file system.
func NewFiles(rules Rules, limit time.Duration) *Files {
	f := &Files{rules: rules, limit: limit, bounds: map[string]*vfs.Bounds{"": {}}}
	for _, dir := range rules.Allowed {
		f.bounds[dir] = &vfs.Bounds{}
	}
	return f
}

// call runs an operation on the file at path. See vfs.Call.
func call[T any](ctx context.Context, f *Files, what, path string, op func() (T, error), undo func(T)) (T, error) {
	return vfs.Call(ctx, f.boundsOf(path), f.limit, what, path, op, undo)
}

func (f *Files) boundsOf(path string) *vfs.Bounds {
	var nearest string
	for _, dir := range f.rules.Allowed {
		if len(dir) > len(nearest) && under(path, dir) {
			nearest = dir
		}
	}
	return f.bounds[nearest]
}

// CheckSocket refuses a path that is not a socket below an allowed directory.
func (f *Files) CheckSocket(ctx context.Context, path string) error {
	_, err := call(ctx, f, "find", path, func() (any, error) { return nil, f.rulesIn(ctx).checkSocket(path) }, nil)
	return err
}

// Size opens a regular file and returns its size in bytes.
func (f *Files) Size(ctx context.Context, path string) (int64, error) {
	file, err := f.openRegular(ctx, path)
	if err != nil {
		return 0, err
	}
	defer f.close(file)
	st, err := f.stat(ctx, file)
	return st.Size, err
}

// Copy writes the content of a regular file to dst.
func (f *Files) Copy(ctx context.Context, dst io.Writer, path string) error {
	file, err := f.openRegular(ctx, path)
	if err != nil {
		return err
	}
	defer f.close(file)
	return f.read(ctx, file, func(piece []byte) error {
		_, err := dst.Write(piece)
		return err
	})
}

func (f *Files) open(ctx context.Context, path string) (*os.File, error) {
	open := func() (*os.File, error) { return f.rulesIn(ctx).open(path) }
	return call(ctx, f, "open", path, func() (*os.File, error) { return openAs(ctx, open) }, f.close)
}

// openRegular is open without block devices, and with the kernel that is built in.
func (f *Files) openRegular(ctx context.Context, path string) (*os.File, error) {
	if path == benchguest.Path {
		return benchguest.Open()
	}
	file, err := f.open(ctx, path)
	if err != nil {
		return nil, err
	}
	_, err = call(ctx, f, "stat", path, func() (any, error) { return nil, wantType(file, path, "a regular file", unix.S_IFREG) }, nil)
	if err != nil {
		f.close(file)
		return nil, err
	}
	return file, nil
}

// close closes a file. The agent has not written through it, so an error cannot mean lost data.
func (f *Files) close(file *os.File) {
	ctx, cancel := context.WithTimeout(context.Background(), closeBudget)
	defer cancel()
	_, _ = call(ctx, f, "close", file.Name(), func() (any, error) { return nil, file.Close() }, nil)
}

func isDevice(st unix.Stat_t) bool { return st.Mode&unix.S_IFMT == unix.S_IFBLK }

// stat returns the metadata of a file. A block device gets its capacity as its size, and no times:
// those of its node in /dev say nothing about its content.
func (f *Files) stat(ctx context.Context, file *os.File) (unix.Stat_t, error) {
	return call(ctx, f, "stat", file.Name(), func() (st unix.Stat_t, err error) {
		if err := descriptor.With(file, func(fd int) error { return unix.Fstat(fd, &st) }); err != nil {
			return st, fmt.Errorf("stat %s: %w", file.Name(), err)
		}
		if isDevice(st) {
			st.Mtim, st.Ctim = unix.Timespec{}, unix.Timespec{}
			st.Size, err = file.Seek(0, io.SeekEnd)
		}
		return st, err
	}, nil)
}

// read calls use with each piece of a file, in order. A piece is valid until use returns.
func (f *Files) read(ctx context.Context, file *os.File, use func(piece []byte) error) error {
	buf := make([]byte, pieceBytes)
	for offset := int64(0); ; offset += pieceBytes {
		n, err := call(ctx, f, "read", file.Name(), func() (int, error) { return file.ReadAt(buf, offset) }, nil)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if err := use(buf[:n]); err != nil || n < pieceBytes {
			return err
		}
	}
}
