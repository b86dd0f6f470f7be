// Package rootfs turns the layers of a container image into one EROFS file system. It needs no privileges, and creates
// no entry of a layer on this machine: contents go straight to the image, and names to a scratch file. Each entry takes
// less than 80 bytes of memory, whatever it holds.
//
// It follows "Applying Changesets" in layer.md of the OCI image specification. Where that is silent, it does what umoci
// does: it follows symbolic links among the parents of an entry, as if the image were the root.
//
// Equal layers give equal bytes, and must do so in all later releases; see Edition.
package rootfs

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"io"
	"io/fs"
	"math"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// The limits of an image. They count all its layers, also what later ones remove.
const (
	MaxBytes   = 256 << 30
	MaxEntries = 2_000_000
	maxText    = 512 << 20 // bytes of paths, targets and attributes
)

// ErrTooLarge refuses an image beyond MaxBytes.
var ErrTooLarge = fault.New(fault.Invalid, "the image has more than %s", text.Bytes(int64(MaxBytes)))

// The limits of Linux, and of EROFS.
const (
	maxName, maxPath, maxLinks = 255, 4095, 40
	maxAttributeBytes          = 64 << 10 // of a file
)

const whiteout, opaque = ".wh.", ".wh..wh..opq"

// Tree is the result of some layers.
type Tree struct {
	names
	to            Target
	contents      *contents
	implied       mark // the record of a directory that has no entry
	usual         majority
	layer         uint16
	entries, text int
	corrected     bool
}

// New returns an empty tree, which the caller must close. The image is whole only after Finish.
func New(to Target) (*Tree, error) {
	t := &Tree{to: to, contents: newContents(to.Image)}
	t.journal.file, t.seed, t.last = to.Scratch, maphash.MakeSeed(), root
	if err := cmp.Or(t.nodes.allocate(maxNodes), t.index.allocate(indexEntries)); err != nil {
		t.Close()
		return nil, err
	}
	t.implied = t.add(inode{mode: unix.S_IFDIR | 0o755}.appendRecord(nil))
	*t.at(root) = node{parent: root, file: root, kind: directory, record: t.implied}
	return t, nil
}

// Close frees the memory of the tree.
func (t *Tree) Close() {
	t.nodes.free()
	t.index.free()
}

// Corrected reports whether the edition First obeys a whiteout that the tree has ignored.
func (t *Tree) Corrected() bool { return t.corrected }

// Apply adds the next layer, which is a tar archive. It returns errors of the archive as they are.
func (t *Tree) Apply(ctx context.Context, layer io.Reader) error {
	if t.layer++; t.layer == 0 {
		return fault.New(fault.Invalid, "the image has more than %d layers", math.MaxUint16)
	}
	archive := tar.NewReader(layer)
	for content := io.Reader(ending{ctx, archive}); ; {
		h, err := archive.Next()
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, io.EOF):
			return nil
		case err != nil && !errors.Is(err, tar.ErrInsecurePath): // no path leads out of the tree
			return err
		}
		if err := t.take(h, content); err != nil || t.err != nil {
			return cmp.Or(t.err, err)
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

// count charges an entry to the limits.
func (t *Tree) count(h *tar.Header) error {
	const hint = "make a SIF of it, as with apptainer build; a SIF has no such limit"
	for key, value := range h.PAXRecords {
		if strings.HasPrefix(key, attributePrefix) {
			t.text += len(key) + len(value)
		}
	}
	if t.text += len(h.Name) + len(h.Linkname); t.text > maxText {
		return fault.WithHint(
			fault.New(fault.Invalid, "the names and attributes of the image have more than %d MiB", maxText>>20), hint)
	}
	if t.entries++; t.entries > MaxEntries {
		return fault.WithHint(fault.New(fault.Invalid, "the image has more than %d files", MaxEntries), hint)
	}
	return nil
}

func (t *Tree) take(h *tar.Header, content io.Reader) error {
	if h.Typeflag == tar.TypeXGlobalHeader {
		return nil
	}
	if err := t.count(h); err != nil {
		return err
	}
	dir, name := path.Split(path.Clean("/" + h.Name))
	if hidden, hides := strings.CutPrefix(name, whiteout); hides {
		t.hide(dir, hidden, name == opaque)
		return nil
	}
	n, err := t.store(h, content)
	if err != nil {
		return err
	}
	old := root
	if n.layer = t.layer; name != "" {
		parent, _, err := t.walk(dir, true)
		if err != nil {
			return refuse(h, "%v", err)
		}
		if old = t.find(parent, name); n.kind != directory || t.at(old).kind != directory {
			t.put(parent, name, n)
			return nil
		}
	} else if n.kind != directory {
		return refuse(h, "the root must be a directory")
	}
	t.at(old).record, t.at(old).layer = n.record, t.layer
	return nil
}

// hide removes what earlier layers have at a name in a directory, or in all of it. They have nothing at a path that
// leads through a link of the present layer: that has replaced whatever was there.
func (t *Tree) hide(dir, name string, all bool) {
	in, throughNew, err := t.walk(dir, false)
	if err != nil {
		return
	}
	id := t.find(in, name)
	switch {
	case !all && id == none:
	case throughNew && t.to.Edition != First:
		t.corrected = true
	case all:
		t.empty(in)
	case t.at(id).layer < t.layer:
		t.at(id).removed = true
	default:
		t.empty(id)
	}
}

// empty removes all that earlier layers have below a node.
func (t *Tree) empty(top nodeID) {
	for rest := []nodeID{top}; len(rest) > 0; {
		dir := rest[len(rest)-1]
		if rest = rest[:len(rest)-1]; t.at(dir).emptied == t.layer {
			continue
		}
		t.at(dir).emptied = t.layer
		for id := range t.children(dir) {
			n := t.at(id)
			if n.removed = n.layer < t.layer; !n.removed && n.kind == directory {
				rest = append(rest, id)
			}
		}
	}
}

// walk returns the directory at a path, and whether that leads through a symbolic link of the present layer. With
// create, it makes missing directories, and counts the last one and all above it as a part of the present layer.
func (t *Tree) walk(rest string, create bool) (here nodeID, throughNew bool, _ error) {
	here = root
	for depth, links := 0, 0; rest != ""; {
		var name string
		if name, rest, _ = strings.Cut(rest, "/"); name == "" || name == "." {
			continue
		} else if name == ".." {
			here, depth = t.at(here).parent, max(depth-1, 0)
			continue
		}
		switch next := t.find(here, name); {
		case next == none && !create:
			return none, false, fs.ErrNotExist
		case next == none:
			if t.entries++; len(name) > maxName || depth >= maxPath/2 {
				return none, false, errors.New("a name or the path is too long")
			}
			here, depth = t.put(here, name, node{kind: directory, record: t.implied}), depth+1
		case t.at(next).kind == directory:
			here, depth = next, depth+1
		case t.at(next).kind != symlink:
			return none, false, errors.New("a parent is no directory")
		default:
			if links++; links > maxLinks {
				return none, false, errors.New("its parents have too many symbolic links")
			}
			throughNew = throughNew || t.at(next).layer == t.layer
			if rest = string(t.appendData(nil, next)) + "/" + rest; path.IsAbs(rest) {
				here, depth = root, 0
			}
		}
	}
	for id := here; create && t.at(id).layer != t.layer; id = t.at(id).parent {
		t.at(id).layer = t.layer
	}
	return here, throughNew, nil
}
