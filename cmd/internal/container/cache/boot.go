package cache

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"fermata/internal/atomicfile"
)

const bootPrefix = "boot-"

// Boot has the paths of a kernel and its RAM disk. Only a boot needs these files, because checkpoints have copies.
//
// The paths are links that belong to this pair alone. After a purge, they can so lead to a newer pair, without giving
// any other guest a kernel that does not fit its modules. In the specifications of older releases, they name the files.
type Boot struct{ Kernel, Initrd string }

// BootContent is that of the files of a Boot.
type BootContent struct{ Kernel, Initrd []byte }

// files returns the paths that are named after the content.
func (c Cache) files(content BootContent) Boot {
	return Boot{c.path("kernel-" + nameOf(content.Kernel)), c.path("initrd-" + nameOf(content.Initrd))}
}

func (c Cache) links(files Boot) Boot {
	const digits = 56 // so that no specification grows
	pair := bootPrefix + nameOf([]byte(filepath.Base(files.Kernel) + filepath.Base(files.Initrd)))[:digits]
	return Boot{c.path(pair + ".kernel"), c.path(pair + ".initrd")}
}

// PutBoot stores a kernel and a RAM disk, so that all nodes boot the same bytes.
func (c Cache) PutBoot(content BootContent) (Boot, error) {
	b := c.links(c.files(content))
	return b, c.RefillBoot(b, content)
}

// Had reports whether b was made for this content.
func (c Cache) Had(b Boot, content BootContent) bool {
	files := c.files(content)
	return b == files || b == c.links(files)
}

// RefillBoot makes the paths of b lead to a content. Unless they are links, it must be the one that they Had.
func (c Cache) RefillBoot(b Boot, content BootContent) error {
	files := c.files(content)
	links := Boot{c.path(filepath.Base(b.Kernel)), c.path(filepath.Base(b.Initrd))}
	isLink := func(path string) bool { return strings.HasPrefix(filepath.Base(path), bootPrefix) }
	if b != files && (b != links || !isLink(b.Kernel) || !isLink(b.Initrd)) {
		return errors.New("the paths of the kernel and the RAM disk cannot lead to other content")
	}
	if err := errors.Join(put(files.Kernel, content.Kernel), put(files.Initrd, content.Initrd)); err != nil || b == files {
		return err
	}
	// If the process dies between the two links, the pair must be incomplete, and not mixed.
	if old, err := os.Readlink(b.Initrd); err == nil && old != filepath.Base(files.Initrd) {
		if err := unlessMissing(os.Remove(b.Initrd)); err != nil {
			return err
		}
	}
	if err := c.link(b.Kernel, filepath.Base(files.Kernel)); err != nil {
		return err
	}
	return c.link(b.Initrd, filepath.Base(files.Initrd))
}

// Whole reports whether both paths lead to files that have the content after which they are named.
func (b Boot) Whole() (bool, error) {
	for _, path := range []string{b.Kernel, b.Initrd} {
		content, err := os.ReadFile(path)
		if err != nil {
			return false, unlessMissing(err)
		}
		if target, err := os.Readlink(path); err == nil {
			path = target
		}
		if !strings.HasSuffix(path, "-"+nameOf(content)) {
			return false, nil
		}
	}
	return true, nil
}

func unlessMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// put writes a file that is named after its content, unless it has that.
func put(path string, content []byte) error {
	there, err := os.ReadFile(path)
	if unlessMissing(err) != nil || err == nil && bytes.Equal(there, content) {
		return err
	}
	_, absent := os.Lstat(path)
	err = atomicfile.Write(path, content, atomicfile.Options{Mode: 0o400, Sync: true, NoReplace: absent != nil})
	if errors.Is(err, fs.ErrExist) { // a node may be reading the one of a quicker task
		return nil
	}
	return err
}

// link makes a path a symbolic link, in one step.
func (c Cache) link(path, target string) error {
	if is, err := os.Readlink(path); err == nil && is == target {
		return nil
	}
	temp := c.path(newPrefix + rand.Text())
	if err := os.Symlink(target, temp); err != nil {
		return err
	}
	if err := os.Rename(temp, path); err != nil {
		return errors.Join(err, os.Remove(temp))
	}
	return atomicfile.SyncDir(string(c))
}
