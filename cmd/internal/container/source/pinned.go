package source

import (
	"context"
	"errors"
	"io"
	"os"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/cmd/internal/container/rootfs"
	"fermata/protocol/fault"
)

// pinned is an image in a registry, of which only the digest is known.
type pinned struct {
	*registry
	top     v1.Hash
	keepIn  string
	written Image // nil before Write
}

func openRegistry(ctx context.Context, image string, getenv func(string) string) (Image, error) {
	ref, err := name.ParseReference(image)
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	r := newRegistry(ref.Context(), getenv)
	top, err := r.pin(ctx, ref)
	if err == nil && top.Algorithm != "sha256" {
		err = fault.New(fault.Invalid, "its digest is no SHA-256")
	}
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return &pinned{registry: r, top: top}, nil
}

// KeepIn lets Write store in a directory what it downloads, and go on from what it finds there. Write makes the
// directory, and the caller removes it when the result is safe. Several processes may use it at once.
func KeepIn(image Image, dir string) {
	if i, is := image.(*pinned); is {
		i.keepIn = dir
	}
}

// Notify lets an image say why it waits for its registry.
func Notify(image Image, notice func(format string, args ...any)) {
	if i, is := image.(*pinned); is {
		i.notice = notice
	}
}

// Identity implements Image.
func (i *pinned) Identity() string { return i.top.Hex }

func (i *pinned) resolve(ctx context.Context, k *kept) (Image, error) {
	return resolve(repository{i.registry, ctx, k}, manifest{Manifests: []v1.Descriptor{{Digest: i.top}}})
}

// Write implements Image. What is kept is never the reason of a failure: it starts again without that.
func (i *pinned) Write(ctx context.Context, to rootfs.Target, p Progress) (Root, error) {
	k := &kept{dir: i.keepIn}
	for {
		root, err := i.writeOnce(ctx, k, to, p)
		switch class := fault.ClassOf(err); {
		case err == nil || ctx.Err() != nil || class == fault.Denied || class == fault.NotFound:
			return root, err
		case class == fault.Unavailable && k.used && k.dir != "":
			return root, fault.WithHint(err, "run the command again, and it goes on where it has stopped")
		case class == fault.Unavailable:
			return root, err
		case class == fault.NoSpace && k.used:
			i.notice("there is no room to keep the layers beside the image; starting again without that")
			k.giveUp()
			k.used = false
		case k.dropUnproven():
			i.notice("a layer that an earlier command has kept may be damaged; downloading it again")
		case class == fault.Invalid || class == fault.Mismatch: // no later command needs them
			k.giveUp()
			return root, err
		default:
			return root, err
		}
		if err := errors.Join(empty(to.Image), empty(to.Scratch)); err != nil {
			return Root{}, err
		}
	}
}

func (i *pinned) writeOnce(ctx context.Context, k *kept, to rootfs.Target, p Progress) (root Root, err error) {
	image, err := i.resolve(ctx, k)
	if err != nil {
		return root, err
	}
	i.written = image
	if root, err = image.Write(ctx, to, p); err == nil && k.used {
		err = to.Image.Sync() // NFS tells only now that the quota is full
	}
	return root, err
}

func empty(f *os.File) error {
	_, err := f.Seek(0, io.SeekStart)
	return errors.Join(err, f.Truncate(0))
}

// StopSignal implements Image.
func (i *pinned) StopSignal(ctx context.Context) (_ string, err error) {
	image := i.written
	if image == nil {
		if image, err = i.resolve(ctx, &kept{}); err != nil {
			return "", err
		}
	}
	return image.StopSignal(ctx)
}
