package access

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"os"
	"sync/atomic"
	"syscall"

	"github.com/pkg/sftp"

	"fermata/cmd/internal/sparse"
	"fermata/imageio/extent"
	"fermata/vmm/descriptor"
)

const (
	// readAhead is how much of a file is asked for at once: twice the window of an ssh channel.
	readAhead = 4 << 20
	// askForHoles is the size from which a command that finds a file's holes costs less than reading them.
	askForHoles = 16 << 20
)

// writesInFlight returns how many writes of a file may await their answers. OpenSSH's sshd copies its whole buffer
// whenever that grows by a packet (sshbuf_allocate in sshbuf.c), so a backlog costs the square of its size, once for
// each login. Only a large file makes up for that.
func writesInFlight(size int64) int {
	const least, most, bytesForOne = 4, 64, 2 << 20
	return int(min(size>>15+1, max(least, size/bytesForOne), most))
}

// upload writes the contents of e to the new file temporary.
func (g inGuest) upload(ctx context.Context, e entry, temporary string, count func(int) error) error {
	from, err := os.Open(e.from)
	if err != nil {
		return local{}.failure(ctx, e.from, err)
	}
	defer func() { _ = from.Close() }()
	to, err := g.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL)
	if err != nil {
		return g.failure(ctx, e.to, err)
	}
	source := &counted{file: from, count: count}
	if err = to.Chmod(e.info.Mode().Perm()); err == nil {
		err = send(to, source, e)
	}
	return g.finish(ctx, err, to.Close(), source, e.from, e.to)
}

// send writes the data of a file, but not its holes.
func send(to *sftp.File, source *counted, e entry) error {
	size := e.info.Size()
	// The files in /sys have no blocks either, and are shorter than their size.
	if stat, is := e.info.Sys().(*syscall.Stat_t); !is || stat.Blocks*512 >= size || size <= sparse.Block {
		_, err := to.ReadFromWithConcurrency(io.NewSectionReader(source, 0, math.MaxInt64), writesInFlight(size))
		return err
	}
	data, err := descriptor.Data(source.file, 0, size)
	if err != nil {
		source.fail(err)
		return err
	}
	layout := sparse.Rounded(size, data)
	for part := range layout.Data.All() {
		if _, err := to.Seek(part.Off, io.SeekStart); err != nil {
			return err
		}
		from := io.NewSectionReader(source, part.Off, part.Len)
		if _, err := to.ReadFromWithConcurrency(from, writesInFlight(part.Len)); err != nil {
			return err
		}
	}
	if _, err := source.did(int(size-layout.Data.Bytes()), nil); err != nil {
		return err
	}
	return to.Truncate(size)
}

// download is the reverse of upload.
func (g inGuest) download(ctx context.Context, e entry, temporary string, count func(int) error) error {
	from, err := g.Open(e.from)
	if err != nil {
		return g.failure(ctx, e.from, err)
	}
	defer func() { _ = from.Close() }()
	to, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, e.info.Mode().Perm())
	if err != nil {
		return local{}.failure(ctx, e.to, err)
	}
	sink := &counted{file: to, count: count}
	size, err := g.receive(ctx, sink, from)
	if err == nil {
		sink.fail(errors.Join(to.Truncate(size), to.Sync()))
	}
	sink.fail(to.Close())
	return g.finish(ctx, err, nil, sink, e.to, e.from)
}

// receive copies a file up to the size that it has now, and returns the size of the copy.
func (g inGuest) receive(ctx context.Context, sink *counted, from *sftp.File) (int64, error) {
	info, err := from.Stat()
	if err != nil {
		return 0, err
	}
	if info.Size() <= 0 { // as in /proc
		return receivePart(sink, from, extent.Extent{Len: math.MaxInt64}, make([]byte, 32<<10))
	}
	layout := g.layoutOf(ctx, from.Name(), info.Size())
	buffer := make([]byte, min(layout.Size, readAhead))
	for part := range layout.Data.All() {
		if end, err := receivePart(sink, from, part, buffer); err != nil || end < part.End() {
			return end, err
		}
	}
	_, err = sink.did(int(layout.Size-layout.Data.Bytes()), nil)
	return layout.Size, err
}

// receivePart returns where it has stopped, which is early if the file ends there. It asks again for the rest of a
// short answer, because the file may have grown since.
func receivePart(sink *counted, from *sftp.File, part extent.Extent, buffer []byte) (at int64, _ error) {
	for at = part.Off; at < part.End(); {
		n, err := from.ReadAt(buffer[:min(int64(len(buffer)), part.End()-at)], at)
		if err != nil && !errors.Is(err, io.EOF) {
			return at, err
		}
		if n == 0 {
			break
		}
		if _, err := sink.WriteAt(buffer[:n], at); err != nil {
			return at, err
		}
		at += int64(n)
	}
	return at, nil
}

// layoutOf asks the guest's shell for the holes of a large file, because sftp does not know them.
func (g inGuest) layoutOf(ctx context.Context, name string, size int64) sparse.Layout {
	if size < askForHoles {
		return sparse.Whole(size)
	}
	if name, err := g.RealPath(name); err == nil {
		if layout, err := sparse.InGuest(ctx, g.session, name); err == nil && layout.Size == size {
			return layout
		}
	}
	return sparse.Whole(size) // reading reports the errors that matter
}

// finish returns the error of a transfer, and names the side that has caused it.
func (g inGuest) finish(ctx context.Context, err, closing error, file *counted, here, there string) error {
	if failed := file.failed.Load(); failed != nil {
		return local{}.failure(ctx, here, *failed)
	}
	if err == nil {
		err = closing
	}
	if err != nil {
		return g.failure(ctx, there, err)
	}
	return nil
}

// counted reports what is read from or written to a local file, and remembers its first error.
type counted struct {
	file   *os.File
	count  func(int) error // its error ends the transfer
	failed atomic.Pointer[error]
}

func (c *counted) ReadAt(p []byte, off int64) (int, error) { return c.did(c.file.ReadAt(p, off)) }

func (c *counted) WriteAt(p []byte, off int64) (int, error) {
	return c.did(sparse.Writer{To: c.file}.WriteAt(p, off))
}

func (c *counted) did(n int, err error) (int, error) {
	if err == nil || errors.Is(err, io.EOF) {
		err = cmp.Or(c.count(n), err)
	}
	c.fail(err)
	return n, err
}

func (c *counted) fail(err error) {
	if err != nil && !errors.Is(err, io.EOF) {
		c.failed.CompareAndSwap(nil, &err)
	}
}
