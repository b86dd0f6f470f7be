package rootfs

import (
	"bufio"
	"cmp"
	"context"
	"io"
	"iter"
	"os"

	"golang.org/x/sys/unix"
)

const (
	bufferBytes = 1 << 20
	// writebackBytes is how much we write before we ask the kernel to start writing it to the disk.
	writebackBytes = 16 << 20
	// leadBytes is how far padding may run ahead of the data before we expect that small files will be packed.
	leadBytes = 64 << 20
)

// contents gives the regular files of all layers their blocks, one after the other. Most images keep them there, so it
// writes them as they arrive.
type contents struct {
	image      *os.File
	file       *eager
	buffer     *bufio.Writer
	end, bytes int64
	// skipped is 0, or the offset from which small files are missing, because they are likely to go elsewhere.
	skipped      int64
	small, zeros []byte
}

func newContents(image *os.File) *contents {
	const begin = blockBytes // after the superblock
	file := &eager{image, begin, begin}
	return &contents{
		image: image, file: file, buffer: bufio.NewWriterSize(file, bufferBytes), end: begin,
		small: make([]byte, blockBytes), zeros: make([]byte, bufferBytes),
	}
}

// add returns the first block of a file. If that is smaller than a block, it also returns the content, which is valid
// until the next call.
func (c *contents) add(content io.Reader, size int64) (block uint32, small []byte, err error) {
	if size == 0 {
		return 0, nil, nil
	}
	at := c.end
	block, c.end, c.bytes = uint32(at/blockBytes), at+roundUp(size, blockBytes), c.bytes+size
	if size < blockBytes {
		if c.skipped == 0 && at > 2*c.bytes+leadBytes {
			c.skipped = at
		}
		small = c.small[:size]
		if _, err = io.ReadFull(content, small); err != nil || c.skipped > 0 {
			return block, small, err
		}
		_, err = c.buffer.Write(small)
	} else if err = c.seek(at); err == nil {
		_, err = c.buffer.ReadFrom(content)
	}
	if err == nil {
		_, err = c.buffer.Write(c.zeros[:c.end-at-size])
	}
	return block, small, err
}

func (c *contents) seek(to int64) error {
	if c.file.at+int64(c.buffer.Buffered()) == to {
		return nil
	}
	err := c.buffer.Flush()
	c.file.at = to
	return err
}

// extent is the place of a regular file among the contents.
type extent struct {
	file         nodeID
	offset, size int64
}

// end includes the padding.
func (e extent) end() int64 { return e.offset + roundUp(e.size, blockBytes) }

// isHole reports whether a gap is worth a hole.
func isHole(bytes int64) bool { return bytes >= bufferBytes }

// keep ends the contents with some files in their places, and erases the rest: what a later layer has removed must not
// be found on a guest's disk. appendData supplies the small ones that were skipped.
func (c *contents) keep(ctx context.Context, live iter.Seq[extent], appendData func([]byte, nodeID) []byte) error {
	if err := c.buffer.Flush(); err != nil {
		return err
	}
	c.end = blockBytes
	for e := range live {
		err := cmp.Or(c.erase(ctx, c.end, e.offset), ctx.Err())
		if err == nil && e.size < blockBytes && c.skipped > 0 && e.offset >= c.skipped {
			_, err = c.image.WriteAt(appendData(c.small[:0], e.file), e.offset)
		}
		if c.end = e.end(); err != nil {
			return err
		}
	}
	return c.image.Truncate(c.end)
}

// erase makes a hole where that is worth its cost, and the file system can.
func (c *contents) erase(ctx context.Context, from, to int64) (err error) {
	const punch = unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE
	if isHole(to-from) && unix.Fallocate(int(c.image.Fd()), punch, from, to-from) == nil {
		return nil
	}
	for ; from < to && err == nil; from += bufferBytes {
		_, err = c.image.WriteAt(c.zeros[:min(to-from, bufferBytes)], from)
		err = cmp.Or(err, ctx.Err())
	}
	return err
}

// compact ends the contents with only the live files that are not small, and without gaps. It tells moved where
// each is then.
func (c *contents) compact(ctx context.Context, live iter.Seq[extent], moved func(file nodeID, block uint32)) error {
	if err := c.buffer.Flush(); err != nil {
		return err
	}
	c.end = blockBytes
	part := make([]byte, bufferBytes)
	for e := range live {
		if e.size < blockBytes {
			continue
		}
		// A file only moves towards the beginning, so nothing is overwritten before it is read.
		for from, by := e.offset, e.offset-c.end; by > 0 && from < e.end(); from += bufferBytes {
			n, err := c.image.ReadAt(part[:min(e.end()-from, bufferBytes)], from)
			if err == nil {
				_, err = c.image.WriteAt(part[:n], from-by)
			}
			if err = cmp.Or(err, ctx.Err()); err != nil {
				return err
			}
		}
		moved(e.file, uint32(c.end/blockBytes))
		c.end += e.end() - e.offset
	}
	return c.image.Truncate(c.end)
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
