package rootfs

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"os"
	"slices"

	"github.com/erofs/go-erofs"
)

// pieceNames is how many names the library gets at a time, unless one directory has more.
const pieceNames = 10_000

// Finish completes the image, and ends the use of the tree. It needs an empty file. Equal layers give equal bytes.
//
// The library writes only inodes and directories, in pieces. Given the whole tree, it would need 2 KiB of memory for
// each file, copy all contents once more, and put small ones into their inodes, where they are no blocks. Nor does it
// know hard links.
func (t *Tree) Finish(ctx context.Context, scratch *os.File) error {
	var s survey
	s.visit(directory{t.root.inode, t.root.inode})
	if err := t.contents.keep(ctx, s.live); err != nil {
		return err
	}
	whole := patchwork{end: uint32(t.contents.end / blockBytes)}
	for rest := s.directories; len(rest) > 0; {
		n := 0
		for names := 0; n < len(rest) && names < pieceNames; n++ {
			names += 1 + len(rest[n].children)
		}
		image, err := format(outline(rest[:n]), scratch)
		if err = cmp.Or(err, ctx.Err()); err == nil {
			err = whole.add(image, rest[:n])
		}
		if err != nil {
			return err
		}
		rest = rest[n:]
	}
	return whole.write(t.contents.image, t.root.inode)
}

// directory is one of a finished tree.
type directory struct {
	*inode
	parent *inode
}

// survey lists a tree in the order of its paths, and counts the names of its files.
type survey struct {
	directories []directory
	live        []extent
}

func (s *survey) visit(dir directory) {
	dir.names, s.directories = 2, append(s.directories, dir)
	for _, name := range slices.Sorted(maps.Keys(dir.children)) {
		l := dir.children[name]
		if l.mode.IsDir() {
			dir.names, l.elsewhere = dir.names+1, true
			s.visit(directory{l.inode, dir.inode})
			continue
		}
		l.names++
		if l.elsewhere = l.names > 1; !l.elsewhere && l.size > 0 {
			s.live = append(s.live, l.extent)
		}
	}
}

// format returns the file system of an outline. It overwrites scratch.
func format(o outline, scratch *os.File) ([]byte, error) {
	out := buffered{bufio.NewWriterSize(scratch, bufferBytes), scratch}
	if _, err := out.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	w := erofs.Create(out, erofs.WithBlockSize(blockBytes), erofs.WithBuildTime(0, 0))
	if err := errors.Join(scratch.Truncate(0), w.CopyFrom(o)); err != nil {
		return nil, err
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	size, err := out.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, err
	}
	image := make([]byte, size)
	_, err = scratch.ReadAt(image, 0)
	return image, err
}

// buffered joins the many small writes of the library.
type buffered struct {
	*bufio.Writer
	file *os.File
}

// Seek implements io.Seeker.
func (b buffered) Seek(offset int64, whence int) (int64, error) {
	if err := b.Flush(); err != nil {
		return 0, err
	}
	return b.file.Seek(offset, whence)
}
