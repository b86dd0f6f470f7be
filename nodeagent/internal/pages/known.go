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

// View is a Guest whose turn the caller has, only for reading.
type View struct{ guest *Guest }

// Inspect calls look while rounds wait. The View is valid until look returns.
func (g *Guest) Inspect(ctx context.Context, look func(View) error) error {
	return g.betweenRounds(ctx, func() error { return look(View{g}) })
}

// Tracker returns the guest's Tracker, or nil.
func (v View) Tracker() Tracker { return v.guest.tracker }

// Origin returns what an object that is captured live was equal to before its tracked writes.
func (v View) Origin(at Object) (Origin, error) {
	switch b := v.guest.bases[key{Live, at}]; {
	case b != nil:
		return b.withLeaves(), nil
	case v.guest.missing == diverged:
		return Origin{}, errors.New(string(diverged))
	}
	return Origin{}, fmt.Errorf("%s %s has had no live checkpoint since its agent started", at.Kind, at.Name)
}

// Know returns what is known about all memory and some disks, or why they cannot be put back in place.
func (v View) Know(disks []string) (_ Known, err error) {
	g := v.guest
	if g.tracker == nil {
		return Known{}, errors.New("its writes are not tracked; take live checkpoints")
	}
	k := Known{Origins: map[Object]Origin{}, Written: map[string]extent.Set{}, guest: g, version: g.version}
	for _, block := range g.tracker.Blocks() {
		at := Object{storage.KindMemory, block}
		if k.Origins[at], err = v.Origin(at); err != nil {
			return Known{}, err
		}
		if k.Written[block], err = g.tracker.Written(block); err != nil {
			return Known{}, fmt.Errorf("the writes to its memory are not known: %w", err)
		}
	}
	for _, disk := range disks {
		at := Object{storage.KindDiskData, disk}
		if k.Origins[at], err = v.Origin(at); err != nil {
			return Known{}, err
		}
	}
	return k, nil
}

// Know is View.Know.
func (g *Guest) Know(ctx context.Context, disks []string) (k Known, err error) {
	err = g.Inspect(ctx, func(v View) (err error) {
		k, err = v.Know(disks)
		return err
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
