// Package packloss lets tests take the packs away from a reader that has just read their manifest.
package packloss

import (
	"io/fs"
	"strings"
	"sync"

	"fermata/imageio/vfs"
)

type losing struct {
	vfs.FS
	meanwhile func()
}

// Of returns a view of a file system in which no pack can be opened. The first attempt calls meanwhile, which may
// delete the checkpoint, for example.
func Of(fsys vfs.FS, meanwhile func()) vfs.FS { return losing{fsys, sync.OnceFunc(meanwhile)} }

func (l losing) Open(name string) (vfs.File, error) {
	if !strings.HasSuffix(name, ".pack") {
		return l.FS.Open(name)
	}
	l.meanwhile()
	return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
}
