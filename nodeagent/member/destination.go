package member

import (
	"context"
	"fmt"
	"time"

	"fermata/imageio/extent"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/tier"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// A round writes either to the repository or to the tier. Before its cut, the baselines are made fit for that place.

// ownedBaseline is a baseline with what it belongs to.
type ownedBaseline struct {
	*baseline
	guest   string
	tracker *capture.Tracker // nil unless it is that of tracked memory
}

func (w *worker) baselines() (all []ownedBaseline) {
	for key, b := range w.bases {
		all = append(all, ownedBaseline{baseline: b, guest: key.guest})
	}
	for name, t := range w.tracked {
		all = append(all, ownedBaseline{&t.base, name, t.tracker})
	}
	return all
}

// aimAtRepository prepares a direct round.
func (w *worker) aimAtRepository(ctx context.Context, repo *repository.Repository, id round.ID) error {
	if err := w.buildOnOrigins(ctx); err != nil {
		return err
	}
	if err := repo.RefreshFor(ctx, manifest.Round{Cluster: id.Cluster, Epoch: uint64(id.Epoch)}); err != nil {
		return fmt.Errorf("look for new packs: %w", err)
	}
	for _, b := range w.baselines() {
		b.moveTo(repo, nil)
	}
	w.dropIncompleteBaselines()
	if use := repo.IndexUse(); use.Declined > 0 {
		w.rounds.node.Host.Log.Warn(
			"the index has no room for all packs of other nodes, so their pages may be stored twice; raise agent_mib",
			"packs", use.Declined, "index-bytes", use.Bytes, "limit-bytes", use.Limit)
	}
	return nil
}

// aimAtTier prepares a transient round, and returns the Repository for its Writer. The caller calls end after the
// round.
func (w *worker) aimAtTier(stable *repository.Repository, t round.Transient) (
	repo *repository.Repository, end func(), err error,
) {
	r, drained := w.rounds, tier.Stable{}
	if w.base != t.Base {
		var known bool
		if drained, known = w.source.Stable(t.Base); w.base == 0 || !known {
			return nil, nil, fault.New(fault.Mismatch, "the guests have no stable checkpoint to build on")
		}
	}
	if repo, end, err = w.source.Begin(stable, t); err != nil {
		return nil, nil, err
	}
	for _, b := range w.baselines() {
		if b.epoch != w.kept && len(b.images) > 0 { // it may need stable checkpoints that nobody keeps for it
			*b.baseline = baseline{}
		}
		b.moveTo(repo, drained.Images)
	}
	w.source.ForgetGone()
	w.dropIncompleteBaselines()
	if w.base != t.Base && !t.Releases {
		r.node.Wire.Plane.Durable(r.cluster.Name, t.Base)
	}
	w.base = t.Base
	return repo, end, nil
}

// leanWithin is the longest time between two rounds for which it pays to track single pages.
const leanWithin = 2 * time.Second

// isLean reports whether a round is one of a quick series of transient ones. It then has little to store, and does that
// at once, because held frames and the next round wait for it.
func (w *worker) isLean(o round.Options) bool {
	return o.IsTransient() && time.Since(w.keptAt) < leanWithin
}

// moveTo makes the images usable in repo. Unless drained is nil, they then need no stable packs but those of drained.
// Leaves that cannot be moved count as written; a volume for which that is not possible is captured in full.
func (b ownedBaseline) moveTo(repo *repository.Repository, drained map[tier.Object]*repository.Image) {
	for key, image := range b.images {
		if drained == nil && repo.Owns(image) {
			continue
		}
		onto := drained[tier.Object{Guest: b.guest, Kind: key.kind, Name: key.name}]
		var lacking extent.Set
		b.images[key], lacking = repo.Rebase(image, onto)
		b.partial = b.partial || !lacking.Empty()
		if drained != nil && onto == nil ||
			!lacking.Empty() && (b.tracker == nil || b.tracker.Touch(key.name, lacking) != nil) {
			*b.baseline = baseline{inTier: true}
			return
		}
	}
}

// keep makes a committed round the baseline of the next one, and lets the frames leave that have waited for it.
func (w *worker) keep(epoch round.Epoch) error {
	r, e, known := w.rounds, uint64(epoch), w.begun.Round.Epoch == epoch
	for _, v := range w.pending {
		v.keep()
		v.base.epoch = e
	}
	w.pending, w.kept, w.keptAt = nil, e, time.Now()
	releases := w.begun.Options.Transient.Releases && known
	switch {
	case known && !w.begun.Options.IsTransient():
		w.committed, w.base, releases = e, e, true
		w.source.SetStable(w.stable())
		w.watchAhead(true)
	case !known && !r.node.Tier.Holds(r.cluster.Name, e): // a direct round of an earlier agent
		w.committed, releases = e, true
	}
	if releases {
		r.node.Wire.Plane.Durable(r.cluster.Name, e)
	}
	return w.discard()
}

// stable returns the images of the direct round that was kept last.
func (w *worker) stable() tier.Stable {
	s := tier.Stable{Epoch: w.kept, Images: map[tier.Object]*repository.Image{}}
	for _, b := range w.baselines() {
		for key, image := range b.images {
			if b.epoch == w.kept {
				s.Images[tier.Object{Guest: b.guest, Kind: key.kind, Name: key.name}] = image
			}
		}
	}
	return s
}
