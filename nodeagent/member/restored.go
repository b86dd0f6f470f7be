package member

import (
	"context"

	"fermata/nodeagent/capture"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/internal/tracking"
)

// This file forwards released names to package pages.

// Origin is an image in the repository that memory or a disk was equal to when its writes began to be tracked.
type Origin pages.Origin

// Restored refers to the tracking of a guest's memory and disks, which belongs to the guest.
type Restored struct {
	guest   string
	pages   *pages.Guest
	tracker *capture.Tracker
	view    *pages.View // set during Inspect
}

// TrackRestored begins to track a guest whose memory has just been restored. Nothing may have written to it since, so
// this comes before its devices are loaded. The caller then says what the guest was restored from.
func (n *Node) TrackRestored(ctx context.Context, g *guest.Guest) (*Restored, error) {
	t, err := n.tracking().StartRestored(ctx, g)
	if err != nil {
		return nil, err
	}
	if err := g.Pages().Track(ctx, t); err != nil {
		return nil, err
	}
	return &Restored{g.Spec.Name, g.Pages(), t.Tracker, nil}, nil
}

// Tracker returns the tracker of the guest's memory.
func (r *Restored) Tracker() *capture.Tracker { return r.tracker }

// SetOrigin says what a block of memory, or the data of a disk, is equal to now.
func (r *Restored) SetOrigin(kind, name string, o Origin) {
	// This fails only for a guest that has ended.
	_ = r.pages.Restored(context.Background(), pages.Object{Kind: kind, Name: name}, pages.Origin(o))
}

// Origin returns what a block of memory, or the data of a disk, was equal to before the writes that are known.
func (r *Restored) Origin(kind, name string) (o Origin, known bool) {
	err := r.inspect(func(v pages.View) error {
		found, err := v.Origin(pages.Object{Kind: kind, Name: name})
		o = Origin(found)
		return err
	})
	return o, err == nil
}

// Know serves rewind.Know.
func (r *Restored) Know(disks []string) (k pages.Known, err error) {
	err = r.inspect(func(v pages.View) (err error) {
		k, err = v.Know(disks)
		return err
	})
	return k, err
}

func (r *Restored) inspect(look func(pages.View) error) error {
	if r.view != nil {
		return look(*r.view)
	}
	return r.pages.Inspect(context.Background(), look)
}

// Close ends the tracking. A later round begins it again.
func (r *Restored) Close() error { return r.pages.Untrack(context.Background()) }

// Inspect calls look with the tracking of each guest of a cluster that has one, while its rounds wait. look must not
// block, and must not change its argument. During a long round, Inspect finds nothing.
func (n *Node) Inspect(ctx context.Context, c *guest.Cluster, look func(guest string, r *Restored)) {
	for _, g := range c.Guests() {
		_ = g.Pages().Inspect(ctx, func(v pages.View) error {
			if t, ok := v.Tracker().(*tracking.Memory); ok {
				r := &Restored{g.Spec.Name, g.Pages(), t.Tracker, &v}
				look(r.guest, r)
				r.view = nil
			}
			return nil
		})
	}
}

// Reclaim returns what Inspect finds. The caller passes each result to StartRestored, or closes it.
func (n *Node) Reclaim(ctx context.Context, c *guest.Cluster) map[string]*Restored {
	all := map[string]*Restored{}
	n.Inspect(ctx, c, func(name string, r *Restored) { all[name] = r })
	return all
}
