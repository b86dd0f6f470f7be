// Package rootfs turns the layers of a container image into one EROFS file system. It needs no privileges, and creates
// no entry of a layer on this machine: names stay in memory, and contents go straight to the image.
//
// It follows "Applying Changesets" in layer.md of the OCI image specification. Where that is silent, it does what umoci
// does: it follows symbolic links among the parents of an entry, as if the image were the root.
package rootfs

import (
	"archive/tar"
	"context"
	"errors"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"strings"
	"time"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// The limits of an image. They count all its layers, also what later ones remove.
const (
	MaxBytes   = 256 << 30
	MaxEntries = 2_000_000
	maxText    = 512 << 20 // bytes of paths, targets and attributes, which stay in memory
)

// ErrTooLarge refuses an image beyond MaxBytes.
var ErrTooLarge = fault.New(fault.Invalid, "the image has more than %s", text.Bytes(int64(MaxBytes)))

// The limits of Linux, and of EROFS.
const (
	maxName, maxPath, maxLinks = 255, 4095, 40
	maxAttributeBytes          = 64 << 10 // of a file
)

const attributePrefix = "SCHILY.xattr."

const whiteout, opaque = ".wh.", ".wh..wh..opq"

// inode is a file of any type.
type inode struct {
	mode             fs.FileMode
	uid, gid, device uint32
	modified         time.Time
	attributes       map[string]string

	extent                    // of a regular file
	target   string           // of a symbolic link
	children map[string]*link // of a directory
	emptied  int              // the last layer that has hidden all earlier children

	// Finish sets these.
	names  uint32
	kind   byte // as the entry of a directory has it
	number uint64
}

// link gives an inode a name.
type link struct {
	*inode
	layer     int  // the last one that has put something here, or below
	elsewhere bool // set by Finish: it names a directory, or the file of an earlier path
}

func newDirectory() *inode {
	return &inode{mode: fs.ModeDir | 0o755, modified: time.Unix(0, 0), children: map[string]*link{}}
}

// Tree is the result of some layers.
type Tree struct {
	root                 link
	contents             *contents
	bytes                int64
	layer, entries, text int
}

// New returns an empty tree. The empty file image becomes its file system, which is whole only after Finish.
func New(image *os.File) *Tree {
	return &Tree{root: link{inode: newDirectory()}, contents: newContents(image)}
}

// Apply adds the next layer, which is a tar archive. It returns errors of the archive as they are.
func (t *Tree) Apply(ctx context.Context, layer io.Reader) error {
	t.layer++
	for archive := tar.NewReader(layer); ; {
		h, err := archive.Next()
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, io.EOF):
			return nil
		case err != nil && !errors.Is(err, tar.ErrInsecurePath): // no path leads out of the tree
			return err
		}
		if err := t.add(h, ending{ctx, archive}); err != nil {
			return err
		}
	}
}

// ending ends with its context. The holes of a sparse file take no input, so nothing else would.
type ending struct {
	ctx  context.Context
	from io.Reader
}

// Read implements io.Reader.
func (e ending) Read(p []byte) (int, error) {
	if err := e.ctx.Err(); err != nil {
		return 0, err
	}
	return e.from.Read(p)
}

func refuse(h *tar.Header, format string, args ...any) error {
	return fault.Wrap(fault.Invalid, fault.New(fault.Invalid, format, args...), "%s", text.Shown(text.Clip(h.Name, 200)))
}

func (t *Tree) add(h *tar.Header, content io.Reader) error {
	if h.Typeflag == tar.TypeXGlobalHeader {
		return nil
	}
	dir, name := path.Split(path.Clean("/" + h.Name)) // a copy; the texts of h hold all of its header in memory
	for key, value := range h.PAXRecords {
		if strings.HasPrefix(key, attributePrefix) {
			t.text += len(key) + len(value)
		}
	}
	if t.text += len(h.Name) + len(h.Linkname); t.text > maxText {
		return fault.New(fault.Invalid, "the names and attributes of the image have more than %d MiB", maxText>>20)
	}
	if t.entries++; t.entries > MaxEntries {
		return fault.New(fault.Invalid, "the image has more than %d files", MaxEntries)
	}
	if hidden, hides := strings.CutPrefix(name, whiteout); hides {
		t.hide(dir, hidden, name == opaque)
		return nil
	}
	file, err := t.inodeOf(h, content)
	if err != nil {
		return err
	}
	old := &t.root
	if name != "" {
		parent, err := t.directory(path.Join(dir, name), true)
		if err != nil {
			return refuse(h, "%v", err)
		}
		if old = parent.children[name]; old == nil || !old.mode.IsDir() || !file.mode.IsDir() {
			parent.children[strings.Clone(name)] = &link{inode: file, layer: t.layer} // without its path
			return nil
		}
	} else if !file.mode.IsDir() {
		return refuse(h, "the root must be a directory")
	}
	file.children, file.emptied = old.children, old.emptied
	*old = link{inode: file, layer: t.layer}
	return nil
}

// hide removes what earlier layers have at a name in a directory, or in all of it.
func (t *Tree) hide(dir, name string, all bool) {
	switch in, err := t.directory(dir+whiteout, false); {
	case err != nil: // there is nothing to hide
	case all:
		t.empty(in)
	default:
		t.purge(in, name)
	}
}

func (t *Tree) purge(in *inode, name string) {
	if l := in.children[name]; l == nil || l.layer < t.layer {
		delete(in.children, name)
	} else if l.mode.IsDir() {
		t.empty(l.inode)
	}
}

func (t *Tree) empty(dir *inode) {
	if dir.emptied == t.layer {
		return
	}
	dir.emptied = t.layer
	for name := range dir.children {
		t.purge(dir, name)
	}
}

// directory returns the one that has the last name of a clean, absolute path. With create, it makes missing ones, and
// counts all on the way as a part of the present layer.
func (t *Tree) directory(of string, create bool) (*inode, error) {
	way, rest, links := []*link{&t.root}, strings.Split(path.Dir(of), "/"), 0
	for len(rest) > 0 {
		name, here := rest[0], way[len(way)-1]
		rest = rest[1:]
		next := here.children[name]
		switch {
		case name == "" || name == ".":
		case name == "..":
			way = way[:max(len(way)-1, 1)]
		case next == nil && !create:
			return nil, fs.ErrNotExist
		case next == nil:
			if t.entries++; len(name) > maxName || len(way) > maxPath/2 {
				return nil, errors.New("a name or the path is too long")
			}
			here.children[name] = &link{inode: newDirectory()}
			way = append(way, here.children[name])
		case next.mode.IsDir():
			way = append(way, next)
		case next.mode&fs.ModeSymlink == 0:
			return nil, errors.New("a parent is no directory")
		default:
			if links++; links > maxLinks {
				return nil, errors.New("its parents have too many symbolic links")
			}
			if rest = append(strings.Split(next.target, "/"), rest...); path.IsAbs(next.target) {
				way = way[:1]
			}
		}
	}
	for i := 0; create && i < len(way); i++ {
		way[i].layer = t.layer
	}
	return way[len(way)-1].inode, nil
}

// inodeOf returns the file that an entry describes, and stores its content.
func (t *Tree) inodeOf(h *tar.Header, content io.Reader) (*inode, error) {
	const permissions = fs.ModePerm | fs.ModeSetuid | fs.ModeSetgid | fs.ModeSticky
	file := &inode{mode: h.FileInfo().Mode() & permissions, uid: uint32(h.Uid), gid: uint32(h.Gid), modified: h.ModTime}
	switch {
	case max(len(h.Name), len(h.Linkname)) > maxPath || len(path.Base(h.Name)) > maxName:
		return nil, refuse(h, "a name or the path is too long")
	case min(h.Uid, h.Gid) < 0 || max(h.Uid, h.Gid) >= math.MaxUint32:
		return nil, refuse(h, "its owner is out of range")
	}
	switch h.Typeflag {
	case tar.TypeLink:
		return t.linked(h)
	case tar.TypeDir:
		file.mode, file.children = file.mode|fs.ModeDir, map[string]*link{}
	case tar.TypeSymlink:
		if file.mode, file.target = fs.ModeSymlink|fs.ModePerm, strings.Clone(h.Linkname); h.Linkname == "" {
			return nil, refuse(h, "the symbolic link is empty")
		}
	case tar.TypeFifo:
		file.mode |= fs.ModeNamedPipe
	case tar.TypeChar:
		file.mode |= fs.ModeCharDevice
		fallthrough
	case tar.TypeBlock:
		// new_encode_dev in include/linux/kdev_t.h
		file.mode, file.device = file.mode|fs.ModeDevice, uint32(h.Devminor&0xff|h.Devmajor<<8|h.Devminor&^0xff<<12)
	case tar.TypeReg, tar.TypeGNUSparse, tar.TypeCont:
		if h.Size > MaxBytes-t.bytes {
			return nil, ErrTooLarge
		}
		stored, err := t.contents.add(content)
		if err != nil {
			return nil, err
		}
		file.extent, t.bytes = stored, t.bytes+stored.size
	default:
		return nil, refuse(h, "its type %q is unknown", h.Typeflag)
	}
	return file, file.takeAttributes(h)
}

// linked returns the target of a hard link.
func (t *Tree) linked(h *tar.Header) (*inode, error) {
	target := path.Clean("/" + h.Linkname)
	if in, err := t.directory(target, false); err == nil {
		if l := in.children[path.Base(target)]; l != nil && !l.mode.IsDir() {
			return l.inode, nil
		}
	}
	return nil, refuse(h, "it is a hard link to %s, which is no file", text.Shown(text.Clip(h.Linkname, 200)))
}

// takeAttributes leaves out the labels of the machine that has built the image, and what would command an overlay.
func (file *inode) takeAttributes(h *tar.Header) error {
	size := 0
	for key, value := range h.PAXRecords {
		name, is := strings.CutPrefix(key, attributePrefix)
		if !is || name == "security.selinux" || name == "system.nfs4_acl" || strings.HasPrefix(name, "trusted.overlay.") {
			continue
		}
		if size += len(name) + len(value); size > maxAttributeBytes || len(name) > maxName || name == "" {
			return refuse(h, "its extended attributes are too large")
		}
		if file.attributes == nil {
			file.attributes = map[string]string{}
		}
		if name == "system.posix_acl_access" || name == "system.posix_acl_default" {
			name += "." // only then does the library give them the index by which Linux finds them
		}
		file.attributes[strings.Clone(name)] = strings.Clone(value)
	}
	return nil
}
