package rootfs

import (
	"bufio"
	"context"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/erofs/go-erofs"
)

// blockBytes is the size of a page. Nothing is compressed, so a page in a guest's cache equals a block of the image,
// and a checkpoint needs only a reference to it.
const blockBytes = 4096

// Write writes the tree to an empty file. Equal layers always give equal bytes. progress may learn too high a total.
func (t *Tree) Write(ctx context.Context, to *os.File, progress func(done, total int64)) error {
	if err := t.contents.Flush(); err != nil {
		return err
	}
	out := &output{ctx: ctx, file: to, progress: func(done int64) { progress(min(done, t.bytes), t.bytes) }}
	out.buffer = bufio.NewWriterSize(to, 1<<20)
	w, v := erofs.Create(out, erofs.WithBlockSize(blockBytes), erofs.WithBuildTime(0, 0)), newView(t)
	if err := w.CopyFrom(v); err != nil {
		return err
	}
	if err := errors.Join(w.Close(), out.buffer.Flush()); err != nil {
		return err
	}
	return joinNames(to, slices.Collect(maps.Values(v.shared)))
}

// output buffers the many small writes of the library, and ends them with ctx.
type output struct {
	ctx      context.Context
	file     *os.File
	buffer   *bufio.Writer
	done     int64
	progress func(done int64)
}

// Write implements io.Writer.
func (o *output) Write(p []byte) (int, error) {
	if before := o.done; before>>20 != (before+int64(len(p)))>>20 {
		if o.progress(o.done); o.ctx.Err() != nil {
			return 0, o.ctx.Err()
		}
	}
	o.done += int64(len(p))
	return o.buffer.Write(p)
}

// Seek implements io.Seeker.
func (o *output) Seek(offset int64, whence int) (int64, error) {
	if err := o.buffer.Flush(); err != nil {
		return 0, err
	}
	return o.file.Seek(offset, whence)
}

// view shows a tree to the library, which knows no hard links. Only the first name of a file shows it. The others show
// an empty one, until joinNames replaces that.
type view struct {
	*Tree
	shared map[*inode][]string // the paths of each file that has several
}

func newView(t *Tree) view {
	v, seen := view{t, map[*inode][]string{}}, map[*inode]string{}
	var walk func(at string, dir *inode)
	walk = func(at string, dir *inode) {
		for _, name := range slices.Sorted(maps.Keys(dir.children)) {
			file, at := dir.children[name].inode, path.Join(at, name)
			switch first, again := seen[file]; {
			case file.mode.IsDir():
				walk(at, file)
			case !again:
				seen[file] = at
			case v.shared[file] == nil:
				v.shared[file] = []string{first, at}
			default:
				v.shared[file] = append(v.shared[file], at)
			}
		}
	}
	walk(".", t.root.inode)
	return v
}

// at returns the entry at a path that the view has listed.
func (v view) at(name string) entry {
	file := v.root.inode
	for part := range strings.SplitSeq(name, "/") {
		if part != "." {
			file = file.children[part].inode
		}
	}
	return v.entry(name, file)
}

func (v view) entry(name string, file *inode) entry {
	e, paths := entry{path.Base(name), file, 1}, v.shared[file]
	switch {
	case paths != nil && paths[0] != name:
		e.file = &inode{modified: time.Unix(0, 0)}
	case paths != nil:
		e.names = len(paths)
	case file.mode.IsDir():
		e.names = 2
		for _, child := range file.children {
			if child.mode.IsDir() {
				e.names++
			}
		}
	}
	return e
}

// Open implements fs.FS for regular files.
func (v view) Open(name string) (fs.File, error) {
	e := v.at(name)
	return content{e, io.NewSectionReader(v.scratch, e.file.offset, e.file.size)}, nil
}

// Stat implements fs.StatFS.
func (v view) Stat(name string) (fs.FileInfo, error) { return v.at(name), nil }

// ReadLink returns the target of a symbolic link.
func (v view) ReadLink(name string) (string, error) { return v.at(name).file.target, nil }

// ReadDir implements fs.ReadDirFS.
func (v view) ReadDir(name string) (entries []fs.DirEntry, _ error) {
	dir := v.at(name).file
	for _, child := range slices.Sorted(maps.Keys(dir.children)) {
		entries = append(entries, fs.FileInfoToDirEntry(v.entry(path.Join(name, child), dir.children[child].inode)))
	}
	return entries, nil
}

// entry implements fs.FileInfo.
type entry struct {
	name  string
	file  *inode
	names int
}

func (e entry) Name() string       { return e.name }
func (e entry) Size() int64        { return e.file.size }
func (e entry) Mode() fs.FileMode  { return e.file.mode }
func (e entry) ModTime() time.Time { return e.file.modified }
func (e entry) IsDir() bool        { return e.file.mode.IsDir() }

func (e entry) Sys() any {
	f := e.file
	return &erofs.Stat{
		UID: f.uid, GID: f.gid, Rdev: f.device, Nlink: e.names, Xattrs: f.attributes,
		Mtime: uint64(f.modified.Unix()), MtimeNs: uint32(f.modified.Nanosecond()),
	}
}

// content implements fs.File.
type content struct {
	info entry
	io.Reader
}

func (c content) Stat() (fs.FileInfo, error) { return c.info, nil }
func (content) Close() error                 { return nil }
