package scrub

import (
	"context"
	"errors"
	"maps"
	"slices"

	"fermata/imageio/catalog"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
)

// costly returns the damage that affects guests. If there is any, what could not be read affects them, too, because it
// may hold intact copies.
func costly(all []catalog.Damage) (found []catalog.Damage) {
	var guests []string
	for _, d := range all {
		guests = append(guests, d.Guests...)
	}
	slices.Sort(guests)
	guests = slices.Compact(guests)
	for _, d := range all {
		if len(d.Guests) == 0 && d.Unread() {
			d.Guests = guests
		}
		if len(d.Guests) > 0 {
			found = append(found, d)
		}
	}
	return found
}

// spread records the damage of packs for all other checkpoints that need them. known holds
// the scans of the packs of from.
func spread(ctx context.Context, r *repository.Repository, from *manifest.Manifest, known scans) error {
	sick := map[pack.ID]bool{}
	for id, s := range known {
		if s.err != nil || len(s.bad) > 0 {
			sick[id] = true
		}
	}
	clusters, err := r.ClustersAndImages()
	if err != nil {
		return err
	}
	var errs []error
	for _, cluster := range clusters {
		entries, err := r.Checkpoints(ctx, cluster)
		if err != nil {
			return err
		}
		for _, e := range entries {
			if e.Err != nil || cluster == from.Cluster && e.Epoch == from.Epoch {
				continue
			}
			if err := ctx.Err(); err != nil {
				return err
			}
			errs = append(errs, spreadTo(ctx, r, e.Manifest, sick, known))
		}
	}
	return errors.Join(errs...)
}

// spreadTo records the damage of the packs in sick for one checkpoint, if it needs them. It adds
// the packs that it has looked for to sick.
func spreadTo(ctx context.Context, r *repository.Repository, m *manifest.Manifest, sick map[pack.ID]bool, known scans) error {
	ids, err := packstore.ParseIDs(m.Packs)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(ids, func(id pack.ID) bool {
		if _, known := sick[id]; !known {
			actual, _ := r.Packs.Follow(id)
			sick[id] = sick[actual]
		}
		return sick[id]
	}) {
		return nil
	}
	report, err := verifyWith(ctx, r, m, VerifyOptions{}, maps.Clone(known), func(pack.ID) bool { return false })
	if err != nil {
		return err
	}
	return r.RecordDamage(ctx, m.Round(), costly(report.Damage), false)
}
