package main

import (
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"

	"fermata/internal/cpio"
)

// node is one file, directory, link or device of the image.
type node struct {
	mode fs.FileMode // type and permissions
	data []byte      // the content, or the target of a symbolic link
	rdev [2]uint32   // the major and minor number of a device
}

// tree is the guest's root filesystem. Its keys are paths without a leading slash. The
// same tree is always written as the same bytes: sorted by path, owned by root, and
// with the modification time 0.
type tree map[string]node

// put adds a node, and the directories above it that are missing.
func (t tree) put(name string, n node) {
	name = strings.TrimPrefix(path.Clean("/"+name), "/")
	for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
		if _, ok := t[dir]; !ok {
			t[dir] = node{mode: fs.ModeDir | 0o755}
		}
	}
	t[name] = n
}

func (t tree) file(name string, perm fs.FileMode, data []byte) {
	t.put(name, node{mode: perm, data: data})
}

func (t tree) link(name, target string) {
	t.put(name, node{mode: fs.ModeSymlink | 0o777, data: []byte(target)})
}

// names returns the paths in the order of the archive: parents before children.
func (t tree) names() []string {
	var names []string
	for name := range t {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// writeTo writes the tree as an archive that the kernel unpacks.
func (t tree) writeTo(w io.Writer) error {
	var entries []cpio.Entry
	for _, name := range t.names() {
		n := t[name]
		entries = append(entries, cpio.Entry{Name: name, Mode: n.mode, Data: n.data, Device: n.rdev})
	}
	return cpio.Write(w, entries)
}
