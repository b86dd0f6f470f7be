package tiers

import (
	"context"
	"errors"
	"slices"

	"fermata/coordinator/history"
	"fermata/coordinator/record"
	"fermata/coordinator/store"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Commands prune and verify the repository without a coordinator, and transient rounds never look at it. This file
// tells each side what it must know about the bases.

// markBases makes the marks in the repository agree with the ledger of a cluster, which may have been deleted.
func (t *Tiers) markBases(ctx context.Context, cluster string) error {
	end, err := t.turn(ctx, cluster, marking) // so that an older ledger never has the last word
	if err != nil {
		return err
	}
	defer end()
	c, err := t.Store.Outline(ctx, cluster)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return err
	}
	return t.Archive.MarkBases(ctx, cluster, c.Tier.Bases())
}

// HoldBases keeps prunes from deleting the bases before a direct checkpoint takes their place as the newest. If that
// fails, the checkpoint is still worth more than the older one that may lose its base.
func (t *Tiers) HoldBases(ctx context.Context, cluster string) {
	if err := t.markBases(ctx, cluster); err != nil {
		t.Logger.Warn("cannot mark the bases of transient checkpoints", "cluster", cluster, "error", err)
	}
}

// ReleaseBases lets prunes delete the checkpoints on which nothing builds any more. If that fails, they stay longer.
func (t *Tiers) ReleaseBases(ctx context.Context, cluster string) {
	if err := t.markBases(ctx, cluster); err != nil {
		t.Logger.Info("cannot release the bases of transient checkpoints", "cluster", cluster, "error", err)
	}
}

// BaseWatch looks after the bases of one cluster.
//
// Concurrency: one goroutine at a time.
type BaseWatch struct {
	Tiers *Tiers

	looked  bool
	damaged []uint64 // the cluster's checkpoints with recorded damage, at the last look
	read    uint64   // the base whose manifest has been read
}

// Look makes the next checkpoint a direct one if the base is unfit to build on, and corrects the marks.
func (w *BaseWatch) Look(ctx context.Context, c store.Cluster) error {
	marks, err := w.Tiers.Archive.Marks(ctx, c.Name)
	if err != nil {
		return err
	}
	why, err := w.flaw(ctx, c, marks.Damaged)
	if why != "" {
		err = w.Tiers.leaveBase(ctx, c, why)
	}
	if errors.Is(err, errMoved) { // the next look judges the new base by the same damage
		return nil
	} else if err != nil {
		return err
	}
	if w.looked, w.damaged = true, marks.Damaged; slices.Equal(marks.Bases, c.Tier.Bases()) {
		return nil
	}
	return w.Tiers.markBases(ctx, c.Name)
}

// flaw says why no further checkpoint should build on the base, or returns an empty string.
func (w *BaseWatch) flaw(ctx context.Context, c store.Cluster, damaged []uint64) (string, error) {
	base := c.Tier.Base
	if base == 0 {
		return "", nil
	}
	for _, epoch := range damaged { // the checkpoints of a cluster share most of their packs
		if epoch == base || w.looked && !slices.Contains(w.damaged, epoch) {
			return "damage was found in " + record.ID(c.Name, epoch), nil
		}
	}
	if w.read == base {
		return "", nil
	}
	_, err := w.Tiers.Archive.Unsuspected(ctx, c.Name, base)
	if errors.Is(err, repository.ErrNotFound) || fault.ClassOf(err) == fault.Corrupt {
		return record.ID(c.Name, base) + " is deleted or damaged", nil
	} else if err == nil {
		w.read = base
	}
	return "", err
}

// errMoved says that a cluster has got another base since its record was read.
var errMoved = errors.New("the base has changed")

// leaveBase keeps further checkpoints from building on the base in c.
func (t *Tiers) leaveBase(ctx context.Context, c store.Cluster, why string) error {
	why += ", so transient checkpoints need a new stable one to build on"
	var news bool
	err := t.update(ctx, c.Name, func(now *store.Cluster) error {
		if now.Tier.Base == c.Tier.Base {
			news = now.Tier.Unprotected == ""
			now.Tier.Base, now.Tier.Unprotected = 0, why
		} else if now.Tier.Base != 0 {
			return errMoved
		}
		return nil
	})
	if err == nil && news {
		t.History.Record(&api.HistoryEntry{Kind: history.Unprotected, Cluster: c.Name, Text: why})
	}
	return err
}
