package pages

import (
	"context"

	"fermata/imageio/extent"
)

// Joiner is a Tracker that can put memory on huge pages without losing track. The methods are those of capture.Tracker.
type Joiner interface {
	Err() error
	Arrived(block string, part extent.Extent) bool
	Join(block string, off int64, scratch []byte, mayCompare func() bool) error
}

// Join calls join while rounds and rollbacks wait. The Joiner is nil if no writes are being tracked.
func (g *Guest) Join(ctx context.Context, join func(Joiner) error) error {
	return g.with(ctx, func() error {
		if t, can := g.tracker.(Joiner); can && t.Err() == nil {
			return join(t)
		}
		return join(nil)
	})
}

// SetJoined notes that all memory that was restored is on huge pages.
func (g *Guest) SetJoined() { g.joined.Store(true) }

// Joined reports whether SetJoined was called.
func (g *Guest) Joined() bool { return g.joined.Load() }
