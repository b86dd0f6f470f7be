package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"path/filepath"
	"slices"

	"fermata/imageio/damage"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
)

// View is the result of one look at all claims and outcomes. It keeps the names of packs in
// memory, not their contents.
type View struct {
	outcomes map[manifest.Round]Outcome // that were read
	spent    map[string][]uint64        // by cluster: epochs with a tombstone that was not read, ascending
	loose    map[string]int             // by cluster: how many tombstones were read
	live     map[pack.ID]struct{}       // packs that a manifest names
	claimed  map[pack.ID]struct{}       // packs that a round without an outcome has claimed
	claimers map[manifest.Round]bool    // rounds that have claimed them
	copied   map[manifest.Round]bool    // claimers that are copies or imports
	fresh    map[pack.ID]struct{}       // packs that a manifest names which no earlier look has read
	moved    map[pack.ID]pack.ID        // from a compacted pack to the one that replaces it
	stale    []string                   // paths of small files that nobody needs; see RemoveStale
}

// Needs reports whether a checkpoint or a round in flight needs a pack.
func (v *View) Needs(id pack.ID) bool {
	_, live := v.live[id]
	return live || v.Claimed(id)
}

// Live yields the packs that checkpoints need, in no particular order.
func (v *View) Live() iter.Seq[pack.ID] { return maps.Keys(v.live) }

// Claimed reports whether a round in flight has claimed a pack, or one that has moved to it.
func (v *View) Claimed(id pack.ID) bool {
	_, claimed := v.claimed[id]
	return claimed
}

// Fresh reports whether a pack is needed by a checkpoint that no earlier look has read.
func (v *View) Fresh(id pack.ID) bool {
	_, fresh := v.fresh[id]
	return fresh
}

// Outcome returns how a round ended. An aborted round whose tombstone was not read counts as deleted.
func (v *View) Outcome(round manifest.Round) Outcome {
	if outcome := v.outcomes[round]; outcome != OutcomeNone {
		return outcome
	}
	if _, spent := slices.BinarySearch(v.spent[round.Cluster], round.Epoch); spent {
		return OutcomeDeleted
	}
	return OutcomeNone
}

// Claimers lists the rounds in flight that have claimed packs, sorted by cluster and epoch.
func (v *View) Claimers() []manifest.Round {
	return slices.SortedFunc(maps.Keys(v.claimers), func(a, b manifest.Round) int {
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Epoch, b.Epoch))
	})
}

// Copied reports whether a round in flight is a copy or an import.
func (v *View) Copied(round manifest.Round) bool { return v.copied[round] }

// Look reads all claims, then all outcomes, and last the names of moved packs. The order
// matters. A claim is removed only after its round has an outcome, so Look sees the outcome
// if it misses the claim. A compaction renames the old pack before it checks that the new
// one is there, so Look sees the move if the check succeeds.
//
// Look does not read manifests again that an earlier look has read. If one of them was
// deleted since, its packs are only kept longer. It treats the checkpoints in without as
// deleted.
func (c *Catalog) Look(ctx context.Context, earlier *View, without map[manifest.Round]bool) (*View, error) {
	claims, err := c.readClaims(ctx)
	if err != nil {
		return nil, err
	}
	v := &View{
		outcomes: map[manifest.Round]Outcome{}, live: map[pack.ID]struct{}{}, claimed: map[pack.ID]struct{}{},
		claimers: map[manifest.Round]bool{}, copied: map[manifest.Round]bool{}, fresh: map[pack.ID]struct{}{}, moved: map[pack.ID]pack.ID{},
		spent: map[string][]uint64{}, loose: map[string]int{},
	}
	if earlier != nil {
		maps.Copy(v.outcomes, earlier.outcomes)
		maps.Copy(v.live, earlier.live)
		maps.Copy(v.loose, earlier.loose)
	}
	clusters, err := c.ClustersAndImages()
	if err != nil {
		return nil, err
	}
	for _, cluster := range clusters {
		if err := c.lookAtCluster(ctx, cluster, v, without); err != nil {
			return nil, err
		}
	}
	for _, claim := range claims {
		if v.Outcome(claim.round) != OutcomeNone {
			v.stale = append(v.stale, claim.path)
			continue
		}
		if claim.temp {
			continue // its writer has not checked yet that the packs are there
		}
		if claim.err != nil {
			return nil, fmt.Errorf("claim of %s: %w", claim.round, claim.err)
		}
		v.hold(claim)
	}
	if err := c.lookAtMoves(ctx, v); err != nil {
		return nil, err
	}
	return v, nil
}

// lookAtMoves finds the packs that needed packs have moved to. They are needed in the same
// way: a restart may claim a pack that has moved, and reads the one that replaces it.
func (c *Catalog) lookAtMoves(ctx context.Context, v *View) error {
	files, err := c.packs.List(ctx)
	if err != nil {
		return err
	}
	for _, f := range files {
		if f.State == packstore.Moved {
			v.moved[f.ID] = f.To
		}
	}
	for id := range v.moved {
		if !v.Needs(id) {
			continue
		}
		hops := 0
		for to, ok := v.moved[id]; ok && hops < packstore.MaxMoves; to, ok = v.moved[to] {
			v.live[to] = struct{}{}
			if v.Fresh(id) {
				v.fresh[to] = struct{}{}
			}
			if v.Claimed(id) {
				v.claimed[to] = struct{}{}
			}
			hops++
		}
	}
	return nil
}

func (c *Catalog) lookAtCluster(ctx context.Context, cluster string, v *View, without map[manifest.Round]bool) error {
	l, err := c.list(cluster)
	if err != nil {
		return err
	}
	v.spent[cluster] = l.spent
	var committed []uint64
	for _, epoch := range l.unread {
		if err := ctx.Err(); err != nil {
			return err
		}
		e := manifest.Round{Cluster: cluster, Epoch: epoch}
		if err := c.lookAtOutcome(e, v, without[e]); err != nil {
			return err
		}
		if v.outcomes[e] == OutcomeCommitted {
			committed = append(committed, epoch)
		}
	}
	outcomeOf := func(epoch uint64) Outcome { return v.Outcome(manifest.Round{Cluster: cluster, Epoch: epoch}) }
	stale := func(name string) { v.stale = append(v.stale, filepath.Join(c.clusterDir(cluster), name)) }
	for _, name := range l.names {
		if t, ok := parseTempName(name); ok {
			if outcome := outcomeOf(t.epoch); outcome == OutcomeDeleted || outcome != OutcomeNone && !t.buries {
				stale(name)
			}
		}
		if epoch, ok := parseDamageName(name); ok && outcomeOf(epoch) == OutcomeDeleted {
			stale(name)
		}
	}
	for _, epoch := range l.bases {
		if outcomeOf(epoch) == OutcomeDeleted {
			stale(baseName(epoch))
		}
	}
	for _, r := range l.rollbacks {
		if !slices.ContainsFunc(committed, r.Left) {
			stale(r.name())
		}
	}
	return nil
}

// lookAtOutcome adds an outcome to the view, unless an earlier look has read it.
func (c *Catalog) lookAtOutcome(e manifest.Round, v *View, without bool) error {
	if v.outcomes[e] != OutcomeNone {
		return nil
	}
	rec, err := c.ReadOutcome(e)
	if errors.Is(err, damage.ErrCorrupt) {
		remedy := "fermata checkpoints delete " + e.String()
		if name, image := manifest.ImageName(e.Cluster); image {
			remedy = "fermata image remove " + name
		}
		return fmt.Errorf("%w; no space is freed until you restore it from a copy, or run %s", err, remedy)
	}
	if err != nil {
		return err
	}
	v.outcomes[e] = rec.Outcome
	if rec.Outcome.isTombstone() {
		v.loose[e.Cluster]++
	}
	if rec.Outcome != OutcomeCommitted || without {
		return nil
	}
	return v.addLive(rec.Manifest)
}

func (v *View) addLive(m *manifest.Manifest) error {
	for _, s := range m.Packs {
		id, err := pack.ParseID(s)
		if err != nil {
			return err
		}
		v.live[id] = struct{}{}
		v.fresh[id] = struct{}{}
	}
	return nil
}

// RemoveStale removes the claims, damage records and temporary files that nobody needs
// according to a view. The next sweep tries again to remove those that remain. If the view had to read
// many tombstones, it also saves later looks that work.
func (c *Catalog) RemoveStale(v *View) error {
	loose := 0
	for _, n := range v.loose {
		loose += n
	}
	if loose >= summariseFrom {
		for _, cluster := range slices.Sorted(maps.Keys(v.loose)) {
			_ = c.summarise(cluster) // it only saves work, and a full file system must not fail a sweep
		}
	}
	touched := map[string]bool{} // directories to sync
	for _, path := range v.stale {
		if c.files.FS.Remove(path) == nil {
			touched[filepath.Dir(path)] = true
		}
	}
	var errs []error
	for _, dir := range slices.Sorted(maps.Keys(touched)) {
		errs = append(errs, c.files.FS.SyncDir(dir))
	}
	return errors.Join(errs...)
}

// EachManifest calls visit with the manifest of each checkpoint and base image that is not in without.
func (c *Catalog) EachManifest(ctx context.Context, without map[manifest.Round]bool, visit func(*manifest.Manifest) error) error {
	rounds, err := c.Candidates(ctx)
	if err != nil {
		return err
	}
	for _, e := range rounds {
		if err := ctx.Err(); err != nil {
			return err
		}
		if without[e] {
			continue
		}
		rec, err := c.ReadOutcome(e)
		if err != nil {
			return err
		}
		if rec.Outcome != OutcomeCommitted {
			continue
		}
		if err := visit(rec.Manifest); err != nil {
			return err
		}
	}
	return nil
}
