package repository

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fermata/imageio/damage"
	"fermata/imageio/extent"
	"fermata/imageio/index"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/seal"
	"fermata/imageio/vfs"
)

// OnTier returns a Repository whose Writers put transient packs into Config.TierDir, through fsys. They never touch
// the repository's file system, so they claim nothing, and must use neither Refer nor Include.
//
// Its index begins empty. So each leaf of an image is either taken from its Base, or is wholly in packs that were
// written through the result.
func (r *Repository) OnTier(fsys vfs.FS) *Repository {
	t, files := *r, *r.files
	t.index, t.room, t.transient, files.FS = index.New(), newIndexRoom(0), true, fsys
	t.recent = &recentLeaves{pages: map[object.ID][]object.ID{}}
	t.lookIn(&files)
	return &t
}

// ForgetTransient keeps later Writers from relying on the transient packs that are gone.
func (r *Repository) ForgetTransient(exists func(pack.ID) bool) {
	r.Forget(slices.DeleteFunc(r.index.Packs(), func(id pack.ID) bool { return !id.Transient() || exists(id) }))
}

// Owns reports whether img was put through r, or made for it by Rebase.
func (r *Repository) Owns(img *Image) bool { return img.r.index == r.index }

// PutStored is PutImage for an image that rd can read, such as one of a transient checkpoint. It reads only the leaves
// that differ from those of opt.Base or opt.Partial.
func (w *Writer) PutStored(ctx context.Context, rd *Reader, ref Ref, opt PutOptions) (*Image, error) {
	leaves, err := rd.Leaves(ctx, ref)
	if err != nil {
		return nil, fmt.Errorf("read image %s: %w", ref, err)
	}
	src := &storedSource{ctx: ctx}
	if src.Opened, err = rd.Open(ctx, ref); err != nil {
		return nil, err
	}
	base := opt.Base
	if opt.Partial != nil {
		base = opt.Partial.have
	}
	if base != nil && base.Ref.Size != ref.Size {
		base, opt.Base, opt.Partial = nil, nil, nil
	}
	for i, id := range leaves {
		if !id.IsZero() {
			src.data.Add(leafPart(i, ref.Size))
		}
		if base != nil && base.leaf(i).id != id {
			src.changed.Add(leafPart(i, ref.Size))
		}
	}
	if opt.Partial != nil { // a leaf that it lacks may have become a hole
		src.changed = src.changed.Union(opt.Partial.lacking)
	}
	img, err := w.PutImage(ctx, src, opt)
	if err == nil && img.Ref != ref {
		return nil, damage.New("image "+ref.String(), errors.New("its copy differs"))
	}
	return img, err
}

// storedSource is a Tracked source of an image in packs.
type storedSource struct {
	*Opened
	ctx           context.Context // because io.ReaderAt has none
	data, changed extent.Set
}

func (s *storedSource) ReadAt(p []byte, off int64) (int, error) {
	return s.Opened.ReadAt(s.ctx, p, off)
}

func (s *storedSource) Data() extent.Set { return s.data }

func (s *storedSource) Changed() extent.Set { return s.changed }

func (s *storedSource) Urgent() (off int64, ok bool) { return 0, false }

// Seal encrypts a record that is kept outside the repository, if that is encrypted. about binds it to its place.
func (r *Repository) Seal(about string, record []byte) ([]byte, error) {
	return r.files.Seal(about, record)
}

// Unseal is the inverse of Seal.
//
// On error: damage.
func (r *Repository) Unseal(about string, sealed []byte) ([]byte, error) {
	sealed = slices.Clone(sealed) // OpenRecord decrypts in place
	return seal.OpenRecord(r.files.Domain, about, sealed, int64(len(sealed)))
}
