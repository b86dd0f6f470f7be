package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"fermata/internal/provenance"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
)

// explainPurge names the remedy if the cache of containers has lost a file of a guest. image is nil if the guest boots.
func explainPurge(err error, cluster string, spec *api.GuestSpec, image *api.GuestImage) error {
	return provenance.Of(spec).Explain(err, cmp.Or(image.GetCheckpoint(), cluster))
}

// placeFiles puts the guest's boot files into its runtime directory. It takes them from the image
// if there is one, else from the paths in the specification.
func (b *builder) placeFiles(ctx context.Context) error {
	g := b.guest
	if b.image == nil {
		if err := b.keeper.Files.CheckBootFiles(ctx, g.Spec.Kernel, g.Spec.Initrd); err != nil {
			return err
		}
	}
	for _, f := range []struct {
		name, source string
		path         *string
	}{{storage.BootKernel, g.Spec.Kernel, &g.Boot.Kernel}, {storage.BootInitrd, g.Spec.Initrd, &g.Boot.Initrd}} {
		target := filepath.Join(g.Dir, f.name)
		switch obj := storage.Find(b.image, storage.KindBootFile, f.name); {
		case obj != nil:
			if err := b.restoreBootFile(ctx, obj, target); err != nil {
				return err
			}
		case b.image == nil && f.source != "":
			// The guest gets its own copy, so that a checkpoint contains the files that it was
			// booted from even if the originals have changed.
			if err := b.copyFile(ctx, f.source, target); err != nil {
				return fmt.Errorf("copy %s: %w", f.name, err)
			}
		default:
			continue
		}
		// QEMU's user must be able to read the file. It opens it through a descriptor, because only
		// root can access the directory.
		if err := os.Chmod(target, 0o644); err != nil {
			return err
		}
		*f.path = target
	}
	return nil
}

// restoreBootFile is readFile through the node's cache. A job leaves nothing on its nodes, so it does without. So does an
// eager restart, which verifies all that it needs from the repository.
func (b *builder) restoreBootFile(ctx context.Context, obj *api.ImageObject, path string) error {
	k := b.keeper
	ref, err := storage.RefOf(obj)
	if err != nil || b.guest.Spec.Job != nil || !b.lazyMemory() {
		return b.readFile(ctx, obj, path)
	}
	if k.bootFiles.link(k.Host.StateDir, ref, path) {
		return nil
	}
	if err = b.readFile(ctx, obj, path); err == nil {
		k.bootFiles.add(k.Host.StateDir, ref, path)
	}
	return err
}

// readFile restores one object into a new file.
func (b *builder) readFile(ctx context.Context, obj *api.ImageObject, path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("create %s: %w", obj.Name, err)
	}
	defer f.Close()
	if err := f.Truncate(int64(obj.SizeBytes)); err != nil {
		return fmt.Errorf("size %s: %w", obj.Name, err)
	}
	if err := b.readObject(ctx, obj, f); err != nil {
		return err
	}
	return f.Close()
}

// copyFile copies a regular file that the specification names.
func (b *builder) copyFile(ctx context.Context, from, to string) error {
	dst, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(b.keeper.Files.Copy(ctx, dst, from), dst.Close())
}
