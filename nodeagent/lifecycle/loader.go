package lifecycle

import (
	"context"
	"errors"

	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/text"
)

// loader gives a guest its machine and its state. rec is the guest's record as far as it is known.
type loader interface {
	start(ctx context.Context, b *builder, rec journal.Guest) error
	load(ctx context.Context, b *builder, rec journal.Guest) error
}

// newMachine is the loader for a boot, and for all ways in but that in place.
type newMachine struct{}

// start journals the guest before anything else of it exists, so that the next agent can clean up if this one dies.
func (newMachine) start(ctx context.Context, b *builder, rec journal.Guest) error {
	if err := b.keeper.Host.Journal.PutGuest(rec); err != nil {
		return err
	}
	return ownerOf(b.guest.Spec).start(ctx, b)
}

func (newMachine) load(ctx context.Context, b *builder, rec journal.Guest) error {
	if err := b.keeper.Host.Journal.PutGuest(rec); err != nil || b.image == nil {
		return err
	}
	return b.restore(ctx)
}

// fallback is the error of a way to restore a guest that a slower one need not share.
type fallback struct{ error }

func (f fallback) Unwrap() error { return f.error }

// build creates the guest in the fastest way that works.
func (b *builder) build(ctx context.Context, req *api.CreateGuestsRequest) error {
	g := b.guest
	if b.image == nil {
		return b.make(ctx, newMachine{})
	}
	if b.image.PoweredOff {
		return b.makeFinished(ctx)
	}
	ways, err := b.keeper.waysFor(req, g.Spec, b.image, b.reader, b.earlier)
	if err != nil {
		return err
	}
	b.limited, b.copied = req.Memory == api.MemoryLoading_MEMORY_LOADING_LAZY, req.NewGeneration
	for i, way := range ways {
		if g.Load = (&api.GuestLoad{Guest: g.Spec.Name, Way: way.Way, Reason: way.Reason}); i > 0 {
			b.keeper.Host.Log.Warn("restoring a guest in a slower way", "cluster", g.Cluster, "guest", g.Spec.Name,
				"way", way.Way, "reason", err)
			g.Load.Reason = text.OneLine(err)
			if err := b.reset(ctx); err != nil {
				return err
			}
		}
		var l loader = newMachine{}
		if way.Way == api.WayInPlace {
			l = b.earlier.kept
		}
		if err = b.make(ctx, l); !errors.As(err, new(fallback)) || ctx.Err() != nil {
			break
		}
	}
	return err
}

// reset ends the machine of an attempt that has failed.
func (b *builder) reset(ctx context.Context) error {
	g := b.guest
	if g.Machine != nil {
		if err := errors.Join(g.Pages().Close(), g.Machine.Kill(ctx), g.Detach()); err != nil {
			return err
		}
	}
	g.Machine, g.NICs, g.Injected = nil, nil, 0
	g.SetPages(pages.NewGuest())
	return b.keeper.Wire.LeaveGuest(g)
}
