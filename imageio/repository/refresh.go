package repository

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"fermata/imageio/pack"
	"fermata/imageio/packstore"
)

// Refresh updates the deduplication index: it adds packs that other nodes have finalised, and
// removes packs that are gone. The next Writer then stores only objects that the repository
// does not have. Refresh reads only the trailers of new packs.
//
// It leaves out packs that cannot be read, packs that Verify has found damaged, and packs that
// do not fit into Config.IndexBytes. Their pages are stored again.
func (r *Repository) Refresh(ctx context.Context) error {
	known := r.index.Packs() // before listing, so that packs finalised meanwhile stay
	files, err := r.Packs.List(ctx)
	if err != nil {
		return fmt.Errorf("refresh: %w", err)
	}
	usable := map[pack.ID]bool{}
	for _, f := range files {
		if f.State == packstore.Final {
			usable[f.ID] = true
		}
	}
	for _, f := range files {
		if f.State == packstore.Damaged {
			delete(usable, f.ID)
		}
	}
	var gone, fresh []pack.ID
	for _, id := range known {
		if !usable[id] {
			gone = append(gone, id)
		}
	}
	r.index.Remove(gone)
	r.room.forget(usable)
	for _, f := range files {
		if f.State == packstore.Final && usable[f.ID] && !r.index.Has(f.ID) && r.room.worthReading(f.ID, r.index.Len()) {
			fresh = append(fresh, f.ID)
		}
	}
	if r.room.limit == 0 { // otherwise they may not fit
		objects, err := r.Packs.AboutObjects(ctx, fresh)
		if err != nil {
			return fmt.Errorf("refresh: %w", err)
		}
		r.index.Reserve(objects)
	}
	err = r.Packs.Trailers(ctx, fresh, func(_ int, id pack.ID, t *pack.Trailer, err error) error {
		switch {
		case err == nil && t.Reference != nil:
			r.index.Add(id, nil)
			r.references.add(id, t.Reference)
			return nil
		case err == nil:
			r.room.learn(r.index, id, t.Objects)
			return nil
		case errors.Is(err, ErrCorrupt), errors.Is(err, ErrNewerFormat), errors.Is(err, fs.ErrNotExist):
			return nil
		default:
			return err
		}
	})
	if err != nil {
		return fmt.Errorf("refresh: %w", err)
	}
	return nil
}

// Learn lets later Writers rely on a pack that a compaction has written.
func (r *Repository) Learn(id pack.ID, objects []pack.Object) { r.index.Add(id, objects) }

// Forget keeps later Writers from relying on packs that are damaged or gone. Each call walks
// the whole index, so pass all packs at once.
func (r *Repository) Forget(ids []pack.ID) { r.index.Remove(ids) }
