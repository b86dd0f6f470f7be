package tiers

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/archive"
	"fermata/coordinator/record"
	"fermata/coordinator/rounds"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/protocol/tier"
)

// Outcome decides a transient round in the cluster's record.
//
// It stores no phases. Only this leader can commit the round, so its successor has nothing to find out, and the
// members leave the round when the next one begins.
//
// Concurrency: one goroutine at a time.
type Outcome struct {
	Tiers    *Tiers
	Taken    record.Taken
	Skew     time.Duration // see archive.Archive.Outcome
	Base     uint64
	Partners map[string]*api.TierHolder
	// Scheduled is the specification whose schedule has asked for the round; nil: an operator has, and sets the pace.
	Scheduled *spec.Spec

	manifest *manifest.Manifest
	decided  record.Commit
	wakes    bool // the keeper has something new to do
}

var (
	_ rounds.Store        = (*Outcome)(nil)
	_ rounds.OutcomeStore = (*Outcome)(nil)
)

// PutRound implements rounds.Store.
func (o *Outcome) PutRound(context.Context, round.Record) error { return nil }

// EndRound implements rounds.Store.
func (o *Outcome) EndRound(context.Context, round.Record) error { return nil }

// Commit implements rounds.OutcomeStore.
func (o *Outcome) Commit(ctx context.Context, e rounds.Evidence) (_ round.Outcome, err error) {
	if o.manifest, err = archive.Compose(o.Taken, e, o.Skew); err != nil {
		return round.OutcomeNone, err
	}
	t := o.Taken
	k := tier.Checkpoint{
		Epoch: t.Epoch, Base: o.Base, Parts: len(e.Images), Label: t.Label, Request: t.Request,
		Begun: t.Begun.Round(0), Resumed: e.Resumed.Sub(t.Begun), Replicated: time.Since(t.Begun),
		RawBytes: o.manifest.Stats.RawBytes, StoredBytes: o.manifest.Stats.StoredBytes,
		Barrier: t.Cut == round.CutBarrier, NoChannels: !t.ChannelsRecorded,
	}
	for _, image := range e.Images {
		k.TierBytes += image.GetTierBytes()
	}
	err = o.Tiers.update(ctx, t.Cluster, func(c *store.Cluster) error { return o.commit(c, k, e.Images) })
	switch {
	case err == nil:
		o.decided.Note(round.Committed)
		if o.wakes {
			o.Tiers.Wake(t.Cluster)
		}
		return round.Committed, nil
	case errors.Is(err, tier.ErrClosed), errors.Is(err, tier.ErrRebased), errors.Is(err, tier.ErrDraining):
		return round.OutcomeNone, fault.Wrap(fault.Aborted, err, "")
	}
	return round.OutcomeNone, fmt.Errorf("%w: %w", rounds.ErrUnheard, err)
}

func (o *Outcome) commit(c *store.Cluster, k tier.Checkpoint, images []*api.NodeImage) (err error) {
	now := &c.Tier
	if now.Ledger, err = now.Commit(k); err != nil {
		return err
	}
	crowded := slices.ContainsFunc(images, (*api.NodeImage).GetCrowded) || o.Tiers.Limits.crowded(*c)
	// The checkpoints on an older base still hold the room that the last drain has made.
	urgent := crowded && !now.Urgent && now.Draining.Epoch == 0 && now.Kept[0].Base == k.Base
	if urgent && o.Scheduled != nil && !slices.ContainsFunc(images, fragmented) {
		var wait time.Duration
		wait, now.Brake = schedule.Early(o.Scheduled, *c, o.Tiers.Clock.Now())
		urgent = wait == 0
	}
	now.Urgent, now.Unprotected = now.Urgent || urgent, ""
	o.wakes = o.wakes || urgent || len(now.Partners) == 0
	if now.Cost == 0 {
		now.Cost = k.Replicated
	}
	now.Cost, now.Partners = (3*now.Cost+k.Replicated)/4, map[string]string{}
	for member, partner := range o.Partners {
		now.Partners[member] = partner.GetNode()
	}
	return nil
}

// fragmented reports whether a part has so many packs that rounds would get ever slower without a drain.
func fragmented(image *api.NodeImage) bool {
	count := 0
	for _, name := range image.GetPacks() {
		if id, err := pack.ParseID(name); err == nil && id.Transient() {
			count++
		}
	}
	return count > tier.ManyPacks
}

// Abort implements rounds.OutcomeStore.
func (o *Outcome) Abort(ctx context.Context, _ string) (round.Outcome, error) {
	var committed bool
	err := o.Tiers.update(ctx, o.Taken.Cluster, func(c *store.Cluster) error {
		c.Tier.Ledger, committed = c.Tier.Abort(o.Taken.Epoch)
		return nil
	})
	switch {
	case err != nil:
		return round.OutcomeNone, fmt.Errorf("%w: %w", rounds.ErrUnheard, err)
	case committed:
		o.decided.Note(round.Committed)
		return round.Committed, nil
	}
	return round.Aborted, nil
}

// Checkpoint returns the checkpoint that was committed.
func (o *Outcome) Checkpoint() (*api.Checkpoint, error) {
	done, err := o.decided.Checkpoint(o.manifest, o.Taken.Begun)
	if err != nil {
		return nil, fault.Wrap(fault.Internal, err, "")
	}
	done.Level = api.LevelTransient
	return done, nil
}
