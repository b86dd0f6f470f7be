package rootfs

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/erofs/go-erofs"
)

// outline shows directories to the library, side by side and named by their indexes. All regular files in them are
// empty. A name whose inode is elsewhere shows a new empty file, until a patchwork replaces that.
type outline []directory

// at returns a directory by its index, or a link in it.
func (o outline) at(path string) (directory, *link) {
	index, name, _ := strings.Cut(path, "/")
	i, _ := strconv.Atoi(index) // the outline has listed the path
	return o[i], o[i].children[name]
}

// Open implements fs.FS. The library opens no empty file.
func (outline) Open(string) (fs.File, error) { return nil, errors.ErrUnsupported }

// Stat implements fs.StatFS. The library asks only for the top.
func (outline) Stat(path string) (fs.FileInfo, error) { return entry{path, newDirectory()}, nil }

// ReadLink returns the target of a symbolic link.
func (o outline) ReadLink(path string) (string, error) {
	_, l := o.at(path)
	return l.target, nil
}

// ReadDir implements fs.ReadDirFS.
func (o outline) ReadDir(path string) (entries []fs.DirEntry, _ error) {
	if path == "." {
		for i, dir := range o {
			entries = append(entries, fs.FileInfoToDirEntry(entry{fmt.Sprintf("%05d", i), dir.inode}))
		}
		return entries, nil
	}
	dir, _ := o.at(path)
	empty := &inode{modified: time.Unix(0, 0)}
	for _, name := range slices.Sorted(maps.Keys(dir.children)) {
		e := entry{name, empty}
		if l := dir.children[name]; !l.elsewhere {
			e.file = l.inode
		}
		entries = append(entries, fs.FileInfoToDirEntry(e))
	}
	return entries, nil
}

// entry implements fs.FileInfo.
type entry struct {
	name string
	file *inode
}

func (e entry) Name() string       { return e.name }
func (e entry) Size() int64        { return 0 }
func (e entry) Mode() fs.FileMode  { return e.file.mode }
func (e entry) ModTime() time.Time { return e.file.modified }
func (e entry) IsDir() bool        { return e.file.mode.IsDir() }

func (e entry) Sys() any {
	f, names := e.file, int(e.file.names)
	if f.size > math.MaxUint32 {
		names = math.MaxUint16 + 1 // asks for an extended inode, which has room for the size; place corrects it
	}
	return &erofs.Stat{
		UID: f.uid, GID: f.gid, Rdev: f.device, Nlink: names, Xattrs: f.attributes,
		Mtime: uint64(f.modified.Unix()), MtimeNs: uint32(f.modified.Nanosecond()),
	}
}
