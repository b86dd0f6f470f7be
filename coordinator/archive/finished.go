package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"fermata/coordinator/record"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
)

// carrierName replaces the node's name in the claim for the packs of record.Carried.
const carrierName = "coordinator"

// Finished returns those of the named guests that have powered off according to the newest intact checkpoint that
// continues accepts.
func (a *Archive) Finished(
	ctx context.Context, cluster string, names []string, continues func(epoch uint64) bool,
) (c record.Carried, err error) {
	entries, err := a.storage(ctx).Checkpoints(ctx, cluster)
	if err != nil {
		return c, fmt.Errorf("list checkpoints: %w", err)
	}
	entries = slices.DeleteFunc(entries, func(e repository.Entry) bool {
		lost := isLost(e)
		return lost || errors.Is(e.Err, repository.ErrNewerFormat) || !continues(e.Epoch)
	})
	if len(entries) == 0 {
		return c, nil
	}
	newest := slices.MaxFunc(entries, func(a, b repository.Entry) int { return cmp.Compare(a.Epoch, b.Epoch) })
	if newest.Err != nil {
		return c, newest.Err
	}
	m := newest.Manifest
	c.Guests = slices.DeleteFunc(slices.Clone(m.Guests), func(g manifest.Guest) bool {
		return !g.PoweredOff || !slices.Contains(names, g.Name)
	})
	if !slices.ContainsFunc(c.Guests, func(g manifest.Guest) bool { return len(g.Objects) > 0 }) {
		return c, nil
	}
	if newest.Damage != nil { // read errors, which must have passed before another checkpoint relies on these packs
		if _, err := a.Unsuspected(ctx, cluster, m.Epoch); err != nil {
			return c, err
		}
	}
	if c.Guests, c.Packs, err = a.storage(ctx).Carry(ctx, m, c.Guests); err != nil {
		return c, fmt.Errorf("checkpoint %s: %w", record.ID(cluster, m.Epoch), err)
	}
	return c, nil
}

// claimCarried keeps sweeps away from the packs that no node claims. The commit then checks that they exist.
func (o *OutcomeStore) claimCarried(ctx context.Context) error {
	packs := o.taken.Carried.Packs
	if len(packs) == 0 {
		return nil
	}
	e := manifest.Round{Cluster: o.id.Cluster, Epoch: uint64(o.id.Epoch)}
	return o.archive.storage(ctx).Claim(e, carrierName, packs)
}
