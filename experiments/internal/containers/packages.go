package containers

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"fermata/experiments/deb"
)

// WithPackages calls use with a directory into which Debian's packages and all that they depend on are unpacked. It
// then removes the directory, but keeps the archives in the cache of that name.
func WithPackages(ctx context.Context, guestDir, cache string, packages []string, use func(root string) error) error {
	dir, unlock, err := lockImages(guestDir)
	if err != nil {
		return err
	}
	defer unlock()
	all, err := deb.Source{}.WithDependencies(ctx, packages...)
	if err != nil {
		return err
	}
	root, err := unpack(ctx, filepath.Join(dir, "cache", cache), all)
	if err != nil {
		return err
	}
	err = use(root)
	return errors.Join(err, os.RemoveAll(root))
}
