package cache

import (
	"errors"
	"io/fs"
	"os"

	"fermata/internal/atomicfile"
)

// Put stores a kernel or a RAM disk as KIND-SHA256, and returns its path. All nodes so boot the same bytes. Only a boot
// needs these files, because checkpoints have copies.
func (c Cache) Put(kind string, content []byte) (string, error) {
	path := c.path(kind + "-" + nameOf(content))
	if info, err := os.Stat(path); err == nil && info.Size() == int64(len(content)) {
		return path, nil
	} else if err == nil {
		return "", c.damaged(kind + "-" + nameOf(content))
	}
	err := atomicfile.Write(path, content, atomicfile.Options{Mode: 0o400, Sync: true, NoReplace: true})
	if err != nil && !errors.Is(err, fs.ErrExist) { // a node may be reading the one of a quicker task
		return "", err
	}
	return path, nil
}
