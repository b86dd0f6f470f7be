package guests

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/experiments/deb"
)

// debianPackages are in the image of DebianImage, with everything that they depend on.
var debianPackages = []string{
	"base-files", "base-passwd", "bash", "coreutils", "dash", "diffutils", "findutils", "grep", "gzip", "libc-bin",
	"mawk", "mount", "sed", "tar", "util-linux", "sqlite3", "gcc", "libc6-dev", "make", "zlib1g-dev",
}

// debianSetup runs in the unpacked packages. It does what their installation scripts would do, as far
// as the guests need it, and writes the image $1.
const debianSetup = `
cp usr/share/base-passwd/passwd.master etc/passwd
cp usr/share/base-passwd/group.master etc/group
ln -s gcc usr/bin/cc
ln -s mawk usr/bin/awk
mkdir -p dev proc sys run mnt srv
cp -r usr/share/doc/zlib1g-dev/examples usr/src/examples
gunzip -rq usr/src/examples
printf 'CFLAGS = -O2 -w\nLDLIBS = -lz\nall: enough example fitblk gun gzappend gzjoin minigzip zpipe\n' >usr/src/examples/Makefile
mke2fs -q -t ext4 -b 4096 -E lazy_itable_init=0 -d . "$1" 2G
`

// DebianImage returns the absolute path of a raw disk image with a Debian system, for DiskGuest.Root.
// It is an ext4 file system of 2 GiB without a partition table. It has sqlite3, gcc and make, and
// "make -C /usr/src/examples" compiles eight programs. Nobody may write to the image.
//
// dir is the directory of ImageFiles. The first call downloads the packages and builds the image
// there. Later calls use it even if there are newer packages.
func DebianImage(ctx context.Context, dir string) (string, error) {
	recipe := sha256.Sum256([]byte(strings.Join(debianPackages, " ") + debianSetup))
	path, err := filepath.Abs(filepath.Join(dir, fmt.Sprintf("debian-%x.raw", recipe[:4])))
	if err != nil {
		return "", err
	}
	lock, err := os.Open(dir) // tests of two packages may want the image at the same time
	if err != nil {
		return "", err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return "", fmt.Errorf("lock %s: %w", dir, err)
	}
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		return path, err
	}
	if err := buildDebian(ctx, path); err != nil {
		return "", fmt.Errorf("build the Debian image: %w", err)
	}
	return path, nil
}

func buildDebian(ctx context.Context, path string) (err error) {
	var source deb.Source
	packages, err := source.WithDependencies(ctx, debianPackages...)
	if err != nil {
		return err
	}
	archives, err := source.Resolve(ctx, packages...)
	if err != nil {
		return err
	}
	cache := filepath.Join(filepath.Dir(path), "cache", "debian")
	root, err := source.Unpack(ctx, cache, archives)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(root)) }()
	part, err := os.Create(filepath.Join(cache, "image"))
	if err != nil {
		return err
	}
	defer part.Close()
	if _, err := deb.Output(ctx, root, "sh", "-ec", debianSetup, "sh", part.Name()); err != nil {
		return err
	}
	return os.Rename(part.Name(), path) // mke2fs has synced the file
}
