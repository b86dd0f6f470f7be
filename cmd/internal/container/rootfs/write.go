package rootfs

import (
	"bufio"
	"context"
	"errors"
	"io/fs"
	"maps"
	"math"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/erofs/go-erofs"
)

// Finish completes the image, and ends the use of the tree. It needs an empty file. Equal layers give equal bytes.
//
// The library writes only an outline, without contents and hard links. It knows no hard links, would copy all contents
// once more, and would put small files into their inodes, where they are no blocks.
func (t *Tree) Finish(ctx context.Context, scratch *os.File) error {
	if err := t.contents.keep(ctx, survey(t.root.inode, nil)); err != nil {
		return err
	}
	out := buffered{bufio.NewWriterSize(scratch, bufferBytes), scratch}
	w := erofs.Create(out, erofs.WithBlockSize(blockBytes), erofs.WithBuildTime(0, 0))
	if err := w.CopyFrom(outline{ctx, &t.root}); err != nil {
		return err
	}
	if err := errors.Join(w.Close(), out.Flush()); err != nil {
		return err
	}
	info, err := scratch.Stat()
	if err != nil {
		return err
	}
	image := make([]byte, info.Size())
	if _, err := scratch.ReadAt(image, 0); err != nil {
		return err
	}
	if err := complete(image, t.root.inode, uint32(t.contents.end/blockBytes-1)); err != nil {
		return err
	}
	_, superErr := t.contents.image.WriteAt(image[:blockBytes], 0)
	_, err = t.contents.image.WriteAt(image[blockBytes:], t.contents.end)
	return errors.Join(superErr, err)
}

// survey counts the names of the files below a directory, and appends their contents to live.
func survey(dir *inode, live []extent) []extent {
	dir.names = 2
	for _, name := range slices.Sorted(maps.Keys(dir.children)) {
		l := dir.children[name]
		if l.mode.IsDir() {
			dir.names, live = dir.names+1, survey(l.inode, live)
			continue
		}
		l.names++
		if l.further = l.names > 1; !l.further && l.size > 0 {
			live = append(live, l.extent)
		}
	}
	return live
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

// outline shows a tree to the library, until ctx ends. All regular files are empty, and each further name of a file
// shows a new one.
type outline struct {
	ctx  context.Context
	root *link
}

// at returns the entry at a path that the outline has listed.
func (o outline) at(name string) entry {
	l := o.root
	for part := range strings.SplitSeq(name, "/") {
		if part != "." {
			l = l.children[part]
		}
	}
	return entryOf(path.Base(name), l)
}

// Open implements fs.FS. The library opens no empty file.
func (outline) Open(string) (fs.File, error) { return nil, errors.ErrUnsupported }

// Stat implements fs.StatFS.
func (o outline) Stat(name string) (fs.FileInfo, error) { return o.at(name), nil }

// ReadLink returns the target of a symbolic link.
func (o outline) ReadLink(name string) (string, error) { return o.at(name).file.target, nil }

// ReadDir implements fs.ReadDirFS.
func (o outline) ReadDir(name string) (entries []fs.DirEntry, _ error) {
	dir := o.at(name).file
	for _, child := range slices.Sorted(maps.Keys(dir.children)) {
		entries = append(entries, fs.FileInfoToDirEntry(entryOf(child, dir.children[child])))
	}
	return entries, o.ctx.Err()
}

// entry implements fs.FileInfo.
type entry struct {
	name string
	file *inode
}

func entryOf(name string, l *link) entry {
	if l.further {
		return entry{name, &inode{modified: time.Unix(0, 0)}}
	}
	return entry{name, l.inode}
}

func (e entry) Name() string       { return e.name }
func (e entry) Size() int64        { return 0 }
func (e entry) Mode() fs.FileMode  { return e.file.mode }
func (e entry) ModTime() time.Time { return e.file.modified }
func (e entry) IsDir() bool        { return e.file.mode.IsDir() }

func (e entry) Sys() any {
	f, names := e.file, int(e.file.names)
	if f.size > math.MaxUint32 {
		names = math.MaxUint16 + 1 // asks for an extended inode, which has room for the size; patch corrects it
	}
	return &erofs.Stat{
		UID: f.uid, GID: f.gid, Rdev: f.device, Nlink: names, Xattrs: f.attributes,
		Mtime: uint64(f.modified.Unix()), MtimeNs: uint32(f.modified.Nanosecond()),
	}
}
