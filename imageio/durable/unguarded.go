package durable

import "fermata/imageio/vfs"

// Unguarded returns the file system of d for files that are usually absent. It does not look for the repository when a
// file is missing, which takes two more calls, so the caller must find another file of the repository afterwards.
func (d *Dir) Unguarded() vfs.FS {
	if p, guarded := d.FS.(present); guarded {
		return p.FS
	}
	return d.FS
}
