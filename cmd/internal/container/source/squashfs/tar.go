package squashfs

import (
	"archive/tar"
	"errors"
	"io"
	"time"
)

// WriteLayer writes all files as a layer of an OCI image. That has its own way to say what an overlay's whiteouts and
// opaque directories do, and it has no sockets.
func (f *FS) WriteLayer(to io.Writer) error {
	w := &layer{FS: f, to: tar.NewWriter(to), linked: map[uint64]string{}}
	if err := w.add("", ".", f.super.Root); err != nil {
		return err
	}
	return w.to.Close()
}

type layer struct {
	*FS
	to     *tar.Writer
	linked map[uint64]string // the first path of each inode that has several
}

var tarTypes = map[uint16]byte{
	directory: tar.TypeDir, regular: tar.TypeReg, symbolic: tar.TypeSymlink, blockDevice: tar.TypeBlock,
	charDevice: tar.TypeChar, pipe: tar.TypeFifo,
}

// add writes a file and what is below it. dir is empty or ends with a slash.
func (w *layer) add(dir, name string, reference uint64) error {
	path := dir + name
	n, err := w.inode(reference)
	switch {
	case err != nil:
		return err
	case len(path) > 2*maxPath, dir == "" && n.kind != directory: // the first is a loop
		return errDamaged
	case n.kind == socket:
		return nil
	case n.kind == charDevice && n.device == 0:
		return w.to.WriteHeader(&tar.Header{Name: dir + ".wh." + name})
	}
	h, opaque, err := w.header(path, n)
	if err != nil {
		return err
	}
	if first, seen := w.linked[reference]; seen {
		h.Typeflag, h.Linkname, h.Size = tar.TypeLink, first, 0
	} else if n.kind != directory && n.names > 1 {
		w.linked[reference] = path
	}
	if err := w.to.WriteHeader(h); err != nil || h.Typeflag != tar.TypeReg && h.Typeflag != tar.TypeDir {
		return err
	}
	if n.kind == regular {
		return w.copyTo(w.to, n)
	}
	if opaque {
		if err := w.to.WriteHeader(&tar.Header{Name: path + "/.wh..wh..opq"}); err != nil {
			return err
		}
	}
	return w.list(n, func(name string, reference uint64) error { return w.add(path+"/", name, reference) })
}

func (w *layer) header(path string, n inode) (h *tar.Header, opaque bool, _ error) {
	uid, uidErr := w.owner(n.uid)
	gid, gidErr := w.owner(n.gid)
	attributes, err := w.attributes(n)
	h = &tar.Header{
		Format: tar.FormatPAX, Typeflag: tarTypes[n.kind], Name: path, Linkname: n.target, Mode: int64(n.mode & 0o7777),
		Uid: uid, Gid: gid, ModTime: time.Unix(int64(n.modified), 0), PAXRecords: map[string]string{},
		// new_decode_dev in include/linux/kdev_t.h
		Devmajor: int64(n.device >> 8 & 0xfff), Devminor: int64(n.device&0xff | n.device>>12&0xfff00),
	}
	if n.kind == regular {
		h.Size = int64(n.size)
	}
	for name, value := range attributes {
		if name == "trusted.overlay.opaque" {
			opaque = value == "y"
		} else {
			h.PAXRecords["SCHILY.xattr."+name] = value
		}
	}
	return h, opaque, errors.Join(uidErr, gidErr, err)
}
