package cache

import (
	"context"
	"os"
	"path/filepath"

	"fermata/cmd/internal/container/rootfs"
	"fermata/cmd/internal/container/source"
	"fermata/protocol/fault"
)

// completeFile marks an entry that lacks no file. Without it, the entry may be of the edition rootfs.First, and review
// has to read the layers to find out whether files are missing.
const completeFile = "complete"

func isComplete(e Entry) bool {
	_, err := os.Stat(filepath.Join(filepath.Dir(e.Path), completeFile))
	return err == nil || e.FileSystem != "erofs"
}

func (c Cache) markComplete(name string) {
	_ = put(c.path(name, completeFile), nil) // if the quota is full, the next command reads the layers again
}

// offer makes an entry of the edition rootfs.Current the one that new guests of an image get.
func (c Cache) offer(name string, image source.Image) error {
	c.markComplete(name)
	return c.link(c.path(sourcePrefix+image.Identity()), name)
}

// review returns an entry, or its replacement if the layers show that it lacks files. The old one then stays for its
// checkpoints. If the layers cannot be read, that proves nothing, and only sets Unreviewed.
func (c Cache) review(ctx context.Context, e Entry, image source.Image, p source.Progress,
	waits func()) (Entry, error) {
	// Without the lock, so that the tasks of a job do not wait in turns for a registry that they cannot reach.
	probe, cancel := context.WithTimeout(ctx, signalPatience)
	defer cancel()
	_, err := image.StopSignal(probe)
	var wrong bool
	if err == nil {
		err = c.alone(ctx, image.Identity(), waits, func(prefix string) error {
			now, err := c.find(image.Identity())
			if err != nil || isComplete(now) { // another has been quicker
				return err
			}
			if wrong, err = c.lacksFiles(ctx, prefix, image, p); wrong {
				return c.convertIn(ctx, prefix, image, rootfs.Current, p, c.offering(image))
			} else if err == nil {
				c.markComplete(filepath.Base(filepath.Dir(now.Path)))
			}
			return err
		})
	}
	switch {
	case err == nil:
		return c.find(image.Identity())
	case wrong:
		return Entry{}, fault.Wrap(fault.ClassOf(err), err, "replace the conversion of an older release, which lacks files")
	}
	e.Unreviewed = err
	return e, ctx.Err()
}

// offering returns what convertIn needs to publish and offer an entry.
func (c Cache) offering(image source.Image) func(dir, name string, _ Entry) error {
	return func(dir, name string, _ Entry) error {
		if err := c.publish(dir, name); err != nil {
			return err
		}
		return c.offer(name, image)
	}
}

// lacksFiles reads the layers of an image, but writes no file system.
func (c Cache) lacksFiles(ctx context.Context, prefix string, image source.Image, p source.Progress) (bool, error) {
	dir, err := os.MkdirTemp(string(c), prefix)
	if err != nil {
		return false, err
	}
	defer func() { _ = os.RemoveAll(dir) }() // or a sweep does
	to := rootfs.Target{DryRun: true}
	for name, f := range map[string]**os.File{rootFile: &to.Image, "scratch": &to.Scratch} {
		if *f, err = os.Create(filepath.Join(dir, name)); err != nil {
			return false, err
		}
		defer func() { _ = (*f).Close() }() // nothing in it is kept
	}
	root, err := image.Write(ctx, to, p)
	return err == nil && root.Corrected, err
}
