package crashfs

import (
	"hash/crc32"
	"io/fs"
	"path"
	"slices"

	"fermata/internal/dirsync"
)

// Lustre says how an FS imitates Lustre since version 2.16. dirsync.ThroughFiles lists the facts of its source. A sync
// of a directory does nothing, and one of a file may make one metadata server commit.
type Lustre struct {
	// Servers is the number of metadata servers, 1 to 64. Directories get them in turn.
	Servers int
	// Striped spreads the names of each directory over all servers.
	Striped bool
}

// NewLustre is like New. SyncDir and SyncName make the calls that vfs.OS makes on Lustre.
func NewLustre(seed uint64, l Lustre) *FS {
	f := New(seed)
	f.lustre = l
	return f
}

// servers is a set of metadata servers, with one bit for each.
type servers uint64

// serverOf returns the server that has a name of a directory.
func (l Lustre) serverOf(dir *node, name string) servers {
	if l.Striped && name != "" {
		return 1 << (crc32.ChecksumIEEE([]byte(name)) % uint32(l.Servers))
	}
	return dir.server
}

// change makes a change to a directory, and notes which servers take part in it. Callers hold f.mu.
func (f *FS) change(dir *node, c change) {
	if f.lustre.Servers > 0 {
		switch n := c.node; {
		case n == nil:
			c.servers = dir.names[c.remove].server
		case n.server != 0:
			c.servers = n.server
		case !n.isDir:
			n.server = f.lustre.serverOf(dir, c.add)
		case f.lustre.Striped:
			n.server = 1<<f.lustre.Servers - 1
			c.servers = n.server
		default:
			f.dirs++
			n.server = 1 << (f.dirs % f.lustre.Servers)
			c.servers = n.server
		}
		for _, name := range []string{c.remove, c.add} {
			if name != "" {
				c.servers |= f.lustre.serverOf(dir, name)
			}
		}
		f.changed[dir] = true
	}
	dir.change(c)
}

// syncToServer is the part of a file's sync that concerns names. Callers hold f.mu.
func (f *FS) syncToServer(file *node) {
	if file.syncedToServer {
		return
	}
	file.syncedToServer = true
	for dir := range f.changed {
		for i, c := range dir.pending {
			dir.pending[i].committed = c.committed || c.servers&file.server != 0
		}
		if !slices.ContainsFunc(dir.pending, func(c change) bool { return !c.committed }) {
			dir.syncNames()
			delete(f.changed, dir)
		}
	}
}

// lustreDir is a directory for package dirsync.
type lustreDir struct {
	fs   *FS
	path string
}

func (d lustreDir) Open(name string) (dirsync.File, error) {
	f, err := d.fs.Open(path.Join(d.path, name))
	if err != nil {
		return nil, err
	}
	if f.(*handle).node.isDir {
		return nil, fs.ErrNotExist
	}
	return f.(*handle), nil
}

func (d lustreDir) Create(name string) (dirsync.File, error) {
	f, err := d.fs.Create(path.Join(d.path, name))
	if err != nil {
		return nil, err
	}
	return f.(*handle), nil
}

func (d lustreDir) Remove(name string) error { return d.fs.Remove(path.Join(d.path, name)) }

func (d lustreDir) Names() ([]string, error) { return d.fs.List(d.path) }

// SetSameMode implements dirsync.File.
func (h *handle) SetSameMode() error {
	h.fs.mu.Lock()
	defer h.fs.mu.Unlock()
	if err := h.fs.begin("chmod", h.name, true); err != nil {
		return err
	}
	h.node.syncedToServer = false
	return nil
}
