package rootfs

import (
	"archive/tar"
	"io"
	"math"
	"path"

	"golang.org/x/sys/unix"

	"fermata/protocol/text"
)

// stamp is a time of modification.
type stamp struct {
	seconds uint64
	nanos   uint32
}

// inode is a file of any type. Its record in the journal is followed by its attributes, and then by the target of a
// symbolic link or the content of a file that is smaller than a block.
type inode struct {
	mode           uint16
	uid, gid       uint32
	modified       stamp
	size           int64
	place          uint32 // the first block of a regular file among the contents, or the number of a device
	attributeBytes uint32
}

const recordBytes = 38

func (i inode) appendRecord(b []byte) []byte {
	b = order.AppendUint32(order.AppendUint32(order.AppendUint16(b, i.mode), i.uid), i.gid)
	b = order.AppendUint32(order.AppendUint64(b, i.modified.seconds), i.modified.nanos)
	return order.AppendUint32(order.AppendUint32(order.AppendUint64(b, uint64(i.size)), i.place), i.attributeBytes)
}

// inodeOf reads the record of the file that a node names.
func (n *names) inodeOf(id nodeID) inode {
	n.buffer = n.read(n.buffer[:0], n.at(n.at(id).file).record, 0, recordBytes)
	b := n.buffer
	return inode{
		order.Uint16(b), order.Uint32(b[2:]), order.Uint32(b[6:]), stamp{order.Uint64(b[10:]), order.Uint32(b[18:])},
		int64(order.Uint64(b[22:])), order.Uint32(b[30:]), order.Uint32(b[34:]),
	}
}

// appendData appends the target of a symbolic link, or the content of a small file.
func (n *names) appendData(to []byte, id nodeID) []byte {
	i := n.inodeOf(id)
	return n.read(to, n.at(n.at(id).file).record, recordBytes+int(i.attributeBytes), int(i.size))
}

// store returns a node for the file that an entry describes, and stores that.
func (t *Tree) store(h *tar.Header, content io.Reader) (n node, err error) {
	switch {
	case max(len(h.Name), len(h.Linkname)) > maxPath || len(path.Base(h.Name)) > maxName:
		return n, refuse(h, "a name or the path is too long")
	case min(h.Uid, h.Gid) < 0 || max(h.Uid, h.Gid) >= math.MaxUint32:
		return n, refuse(h, "its owner is out of range")
	}
	i := inode{uid: uint32(h.Uid), gid: uint32(h.Gid)}
	i.modified = stamp{uint64(h.ModTime.Unix()), uint32(h.ModTime.Nanosecond())}
	device := uint32(h.Devminor&0xff | h.Devmajor<<8 | h.Devminor&^0xff<<12) // new_encode_dev in linux/kdev_t.h
	var data []byte
	switch i.mode = uint16(h.Mode & 0o7777); h.Typeflag {
	case tar.TypeLink:
		return t.linked(h)
	case tar.TypeDir:
		n.kind, i.mode = directory, i.mode|unix.S_IFDIR
	case tar.TypeSymlink:
		if h.Linkname == "" {
			return n, refuse(h, "the symbolic link is empty")
		}
		n.kind, i.mode, i.size, data = symlink, unix.S_IFLNK|0o777, int64(len(h.Linkname)), []byte(h.Linkname)
	case tar.TypeFifo:
		n.kind, i.mode = fifo, i.mode|unix.S_IFIFO
	case tar.TypeChar:
		n.kind, i.mode, i.place = charDevice, i.mode|unix.S_IFCHR, device
	case tar.TypeBlock:
		n.kind, i.mode, i.place = blockDevice, i.mode|unix.S_IFBLK, device
	case tar.TypeReg, tar.TypeGNUSparse, tar.TypeCont:
		if h.Size > MaxBytes-t.contents.bytes {
			return n, ErrTooLarge
		}
		if n.kind, i.mode, i.size = regular, i.mode|unix.S_IFREG, h.Size; t.to.DryRun {
			break
		}
		if i.place, data, err = t.contents.add(content, h.Size); err != nil {
			return n, err
		}
	default:
		return n, refuse(h, "its type %q is unknown", h.Typeflag)
	}
	attributes, err := attributesOf(h)
	if err != nil {
		return n, err
	}
	i.attributeBytes = uint32(len(attributes))
	t.usual.vote(i.modified)
	t.buffer = i.appendRecord(t.buffer[:0])
	n.record = t.add(t.buffer, attributes, data)
	return n, nil
}

// linked returns a node for a hard link.
func (t *Tree) linked(h *tar.Header) (node, error) {
	dir, name := path.Split(path.Clean("/" + h.Linkname))
	if in, _, err := t.walk(dir, false); err == nil {
		if id := t.find(in, name); id != none && t.at(id).kind != directory {
			return node{kind: t.at(id).kind, file: t.at(id).file}, nil
		}
	}
	return node{}, refuse(h, "it is a hard link to %s, which is no file", text.Shown(text.Clip(h.Linkname, 200)))
}

// majority finds the time that more than half of all files have, if there is one (Boyer and Moore).
type majority struct {
	stamp
	lead int
}

func (m *majority) vote(s stamp) {
	switch {
	case m.lead == 0:
		*m = majority{s, 1}
	case m.stamp == s:
		m.lead++
	default:
		m.lead--
	}
}
