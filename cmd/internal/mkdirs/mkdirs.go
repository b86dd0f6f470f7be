// Package mkdirs makes directories in an image, where a link may lead to one that only its own init would make.
package mkdirs

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// All is like os.MkdirAll with an absolute path and the mode 755, but also makes what a link leads to.
func All(dir string) error {
	dir = strings.TrimRight(dir, "/")
	if _, err := os.Stat(dir + "/"); !errors.Is(err, fs.ErrNotExist) { // a loop of links ends here
		return err
	}
	parent, _ := filepath.Split(dir) // not cleaned, because .. may follow a link
	if err := All(parent); err != nil {
		return err
	}
	target, err := os.Readlink(dir)
	switch {
	case err != nil:
		return os.MkdirAll(dir, 0o755)
	case filepath.IsAbs(target):
		return All(target)
	}
	return All(parent + target)
}
