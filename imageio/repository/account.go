package repository

import (
	"path/filepath"
	"strings"

	"fermata/imageio/vfs"
	"fermata/internal/account"
)

// withAccount returns fsys for the repository in dir. If that has an account, its files are used with it; those of the
// tier are not.
func withAccount(fsys vfs.FS, dir string) (vfs.FS, error) {
	a, err := account.Of(dir)
	if a == nil {
		return fsys, err
	}
	inside := filepath.Clean(dir) + "/"
	return vfs.Around(fsys, func(name string, call func() error) error {
		if name = filepath.Clean(name) + "/"; strings.HasPrefix(name, inside) || inside == "./" && filepath.IsLocal(name) {
			return a.Do(call)
		}
		return call()
	}), nil
}
