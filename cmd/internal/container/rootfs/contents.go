package rootfs

import (
	"bufio"
	"cmp"
	"context"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// blockBytes is the size of a page. Each file begins a block, is padded with zeros and is not compressed. So a page in
// a guest's cache equals a block of the image, and a checkpoint needs only a reference to it.
const blockBytes = 4096

const (
	bufferBytes = 1 << 20
	// writebackBytes is how much we write before we ask the kernel to start writing it to the disk.
	writebackBytes = 16 << 20
)

// extent is the place of a regular file's content in the image.
type extent struct{ offset, size int64 }

// end includes the padding.
func (e extent) end() int64 { return (e.offset + e.size + blockBytes - 1) / blockBytes * blockBytes }

// contents writes the regular files of all layers to their final places in the image, as they arrive.
type contents struct {
	image  *os.File
	buffer *bufio.Writer
	end    int64
	zeros  []byte
}

func newContents(image *os.File) *contents {
	const begin = blockBytes // after the superblock
	buffer := bufio.NewWriterSize(&eager{image, begin, begin}, bufferBytes)
	return &contents{image, buffer, begin, make([]byte, bufferBytes)}
}

func (c *contents) add(content io.Reader) (e extent, err error) {
	e.offset = c.end
	if e.size, err = c.buffer.ReadFrom(content); err != nil {
		return e, err
	}
	c.end = e.end()
	_, err = c.buffer.Write(c.zeros[:c.end-e.offset-e.size])
	return e, err
}

// keep ends the contents, and erases all but some: what a later layer has removed must not be found on a guest's disk.
func (c *contents) keep(ctx context.Context, live []extent) error {
	if err := c.buffer.Flush(); err != nil {
		return err
	}
	slices.SortFunc(live, func(a, b extent) int { return cmp.Compare(a.offset, b.offset) })
	c.end = blockBytes
	for _, e := range live {
		if err := c.erase(ctx, c.end, e.offset); err != nil {
			return err
		}
		c.end = e.end()
	}
	return c.image.Truncate(c.end)
}

// erase makes a hole where that is worth its cost, and the file system can.
func (c *contents) erase(ctx context.Context, from, to int64) (err error) {
	const punch = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE
	if to-from >= bufferBytes && unix.Fallocate(int(c.image.Fd()), punch, from, to-from) == nil {
		return nil
	}
	for ; from < to && err == nil; from += bufferBytes {
		_, err = c.image.WriteAt(c.zeros[:min(to-from, bufferBytes)], from)
		err = cmp.Or(err, ctx.Err())
	}
	return err
}

// eager lets the disk work while layers are unpacked, which leaves little for a sync at the end.
type eager struct {
	file        *os.File
	at, started int64
}

// Write implements io.Writer.
func (e *eager) Write(p []byte) (int, error) {
	n, err := e.file.WriteAt(p, e.at)
	if e.at += int64(n); e.at-e.started >= writebackBytes {
		// Without a flag that waits, this leaves errors of the disk for fsync to report.
		_ = unix.SyncFileRange(int(e.file.Fd()), e.started, e.at-e.started, unix.SYNC_FILE_RANGE_WRITE)
		e.started = e.at
	}
	return n, err
}
