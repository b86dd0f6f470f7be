package pages

import (
	"context"
	"errors"
	"fmt"

	"fermata/imageio/extent"
	"fermata/nodeagent/storage"
)

// Known is a copy of what a Guest knows, from which a rollback in place is planned.
type Known struct {
	Origins map[Object]Origin
	Written map[string]extent.Set // by block of memory; an estimate while the guest runs

	guest   *Guest
	version uint64
}

// Know returns what is known about all memory and some disks, or why they cannot be put back in place. It changes
// nothing.
func (g *Guest) Know(ctx context.Context, disks []string) (Known, error) {
	k := Known{Origins: map[Object]Origin{}, Written: map[string]extent.Set{}, guest: g}
	note := func(at key) error {
		switch b := g.bases[at]; {
		case b != nil:
			k.Origins[at.Object] = b.withLeaves()
			return nil
		case g.missing == diverged:
			return errors.New(string(diverged))
		}
		return fmt.Errorf("%s %s has had no live checkpoint since its agent started", at.Kind, at.Name)
	}
	err := g.betweenRounds(ctx, func() (err error) {
		if g.tracker == nil {
			return errors.New("its writes are not tracked; take live checkpoints")
		}
		k.version = g.version
		for _, block := range g.tracker.Blocks() {
			if err := note(memoryKey(block)); err != nil {
				return err
			}
			if k.Written[block], err = g.tracker.Written(block); err != nil {
				return fmt.Errorf("the writes to its memory are not known: %w", err)
			}
		}
		for _, disk := range disks {
			if err := note(key{Live, Object{storage.KindDiskData, disk}}); err != nil {
				return err
			}
		}
		return nil
	})
	return k, err
}

// PutBack calls write, which gives the objects of k the content of targets, and makes the disks count their writes from
// there. The targets are the guest's bases from then on.
//
// Preconditions: the guest is paused.
// On error: the guest must never run again.
func (k Known) PutBack(ctx context.Context, targets map[Object]Origin, write func(Tracker) error) error {
	g := k.guest
	return g.betweenRounds(ctx, func() error {
		if g.version != k.version {
			return errors.New("it has had a checkpoint or a rollback since this one was planned")
		}
		before := g.bases
		g.forget(First)
		if err := g.tracker.Settle(ctx); err != nil {
			return err
		}
		if err := write(g.tracker); err != nil {
			return err
		}
		if err := g.tracker.Rebase(ctx); err != nil {
			return err
		}
		for at, o := range targets {
			g.bases[key{Live, at}] = restoredBase(o, before[key{Live, at}])
		}
		return nil
	})
}
