// Package cpio writes the archives that Linux unpacks into its first root: the format "newc" in
// Documentation/driver-api/early-userspace/buffer-format.rst.
package cpio

import (
	"fmt"
	"io"
	"io/fs"
)

// Entry is a file, a directory, a symbolic link or a character device. It belongs to root, and has the time 0.
type Entry struct {
	Name   string
	Mode   fs.FileMode // type and permissions
	Data   []byte      // the content, or the target of a link
	Device [2]uint32   // the major and the minor number
}

// Write writes a whole archive. A directory must precede what is in it.
func Write(w io.Writer, entries []Entry) error {
	for i, e := range entries {
		if err := e.write(w, i+1); err != nil {
			return fmt.Errorf("archive %s: %w", e.Name, err)
		}
	}
	return Entry{Name: "TRAILER!!!"}.write(w, 0)
}

func (e Entry) write(w io.Writer, inode int) error {
	header := fmt.Appendf(nil, "070701%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%s\x00",
		inode, e.unixMode(), 0, 0, 1, 0, len(e.Data), 0, 0, e.Device[0], e.Device[1], len(e.Name)+1, 0, e.Name)
	for _, part := range [][]byte{header, padding(header), e.Data, padding(e.Data)} {
		if _, err := w.Write(part); err != nil {
			return err
		}
	}
	return nil
}

// padding fills a part up to a multiple of four bytes.
func padding(part []byte) []byte { return make([]byte, -len(part)&3) }

// unixMode returns the mode in the form of stat(2).
func (e Entry) unixMode() uint32 {
	m := uint32(e.Mode.Perm())
	switch {
	case e.Mode.IsDir():
		m |= 0o040000
	case e.Mode.Type() == fs.ModeSymlink:
		m |= 0o120000
	case e.Mode&fs.ModeCharDevice != 0:
		m |= 0o020000
	case e.Mode != 0:
		m |= 0o100000
	}
	return m
}
