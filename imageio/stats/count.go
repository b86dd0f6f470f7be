package stats

import (
	"context"
	"errors"
	"fmt"

	"fermata/imageio/baseimage"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
	"fermata/imageio/tree"
)

// counter counts the pages of one repository.
type counter struct {
	r      *repository.Repository
	all    tree.IDSet            // pages counted so far
	unique uint64                // their size
	bases  map[object.Ref]uint64 // non-zero bytes of the base images counted so far
}

// trees returns a reader for the trees of a manifest.
func (n *counter) trees(ctx context.Context, m *manifest.Manifest) (*tree.Reader, error) {
	ids, err := packstore.ParseIDs(m.Packs)
	if err != nil {
		return nil, err
	}
	rd, err := tree.Load(ctx, n.r.Packs, ids, tree.Nodes)
	if err != nil {
		return nil, err
	}
	return rd, rd.FirstFailed
}

// hasGone reports whether a checkpoint or image could not be counted because somebody has deleted it meanwhile.
func (n *counter) hasGone(m *manifest.Manifest, err error) bool {
	return errors.Is(n.r.UnlessDeleted(m.Round(), err), repository.ErrNotFound)
}

// pages calls visit for the pages of an image that are not all zeros. It returns their size, and
// that of the pages which it counts for the first time.
func (n *counter) pages(ctx context.Context, rd *tree.Reader, ref object.Ref, visit func(object.ID)) (nonZero, fresh uint64, err error) {
	err = rd.EachObject(ctx, ref, tree.Traversal{Want: func(kind object.Kind, id object.ID) bool {
		if kind == object.KindPage {
			visit(id)
			nonZero += object.PageBytes
			if n.all.Add(id) {
				fresh += object.PageBytes
			}
		}
		return false
	}})
	n.unique += fresh
	return nonZero, fresh, err
}

// base is like pages, for a base image. It walks each of them once, however many guests and
// checkpoints share it.
func (n *counter) base(ctx context.Context, rd *tree.Reader, ref object.Ref) (nonZero, fresh uint64, err error) {
	if nonZero, known := n.bases[ref]; known {
		return nonZero, 0, nil
	}
	if nonZero, fresh, err = n.pages(ctx, rd, ref, func(object.ID) {}); err == nil {
		n.bases[ref] = nonZero
	}
	return nonZero, fresh, err
}

func (n *counter) image(ctx context.Context, e baseimage.Entry) ImageStats {
	s := ImageStats{Name: e.Name, Err: e.Err}
	if e.Err != nil {
		return s
	}
	s.RawBytes, s.StoredBytes = uint64(e.Image.Ref.Size), e.Image.Manifest.Stats.StoredBytes
	rd, err := n.trees(ctx, e.Image.Manifest)
	if err == nil {
		s.NonZeroBytes, s.NewBytes, err = n.base(ctx, rd, e.Image.Ref)
	}
	if s.Err = err; err == nil {
		s.Err = e.Image.Intact()
	}
	return s
}

// checkpoint counts the pages of m in c.
func (n *counter) checkpoint(ctx context.Context, m *manifest.Manifest, c *CheckpointStats) error {
	rd, err := n.trees(ctx, m)
	if err != nil {
		return err
	}
	var distinct tree.IDSet
	bases := map[object.Ref]bool{}
	for _, g := range m.Guests {
		var unique uint64
		gs, err := n.guest(ctx, rd, g, func(id object.ID) {
			if distinct.Add(id) {
				unique += object.PageBytes
			}
		})
		if err != nil {
			return err
		}
		for _, o := range g.Objects {
			if o.Kind == manifest.KindDiskBase && !bases[o.Ref()] {
				bases[o.Ref()] = true
				c.BaseBytes += n.bases[o.Ref()]
			}
		}
		c.RawBytes += gs.RawBytes
		c.NonZeroBytes += gs.NonZeroBytes
		c.UniqueBytes += unique
		c.NewBytes += gs.NewBytes
		c.MemoryBytes += gs.MemoryBytes
		c.DiskBytes += gs.DiskBytes
		c.Guests = append(c.Guests, gs)
	}
	return nil
}

// guest counts the pages of a guest. It calls visit for the distinct ones, except in base images.
func (n *counter) guest(ctx context.Context, rd *tree.Reader, g manifest.Guest, visit func(object.ID)) (_ GuestStats, err error) {
	s := GuestStats{Name: g.Name}
	var own tree.IDSet
	for _, o := range g.Objects {
		var nonZero, fresh uint64
		if o.Kind == manifest.KindDiskBase {
			nonZero, fresh, err = n.base(ctx, rd, o.Ref())
		} else {
			nonZero, fresh, err = n.pages(ctx, rd, o.Ref(), func(id object.ID) {
				if own.Add(id) {
					s.UniqueBytes += object.PageBytes
					visit(id)
				}
			})
			s.RawBytes += o.SizeBytes
			s.NonZeroBytes += nonZero
		}
		if err != nil {
			return s, fmt.Errorf("guest %s, %s %s: %w", g.Name, o.Kind, o.Name, err)
		}
		s.NewBytes += fresh
		s.Add(o.Kind, nonZero)
	}
	return s, nil
}
