package catalog

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"fermata/imageio/durable"
	"fermata/imageio/manifest"
)

// RenewalCluster names the rounds that protect packs while they are renewed. No cluster or image can have this name.
const RenewalCluster = "--renewal"

// RenewOwn renews the owner and the reserve (durable.Dir.Renew), and returns how many files it has replaced.
func (c *Catalog) RenewOwn(before time.Time) (int, error) {
	return c.renewEach(c.files.Path, []string{ownerName, reserveName}, before, func(token string) string {
		return filepath.Join(c.files.Path, ".renewed."+token+durable.TempSuffix)
	})
}

// RenewMarks is RenewOwn for the damage records and marks of a cluster. Summaries only save time, and are left out.
func (c *Catalog) RenewMarks(cluster string, before time.Time) (int, error) {
	l, err := c.list(cluster)
	if err != nil {
		return 0, err
	}
	var marks []string
	for _, name := range l.names {
		switch filepath.Ext(name) {
		case damageSuffix, baseSuffix, rollbackSuffix, replacedSuffix:
			marks = append(marks, name)
		}
	}
	return c.renewEach(c.clusterDir(cluster), marks, before, func(token string) string {
		return c.tempPath(manifest.Round{Cluster: cluster, Epoch: l.last}, token)
	})
}

func (c *Catalog) renewEach(dir string, names []string, before time.Time, temp func(token string) string,
) (renewed int, err error) {
	for _, name := range names {
		token, err := c.files.Names.Token()
		if err != nil {
			return renewed, err
		}
		done, err := c.files.Renew(temp(token), filepath.Join(dir, name), before)
		if err != nil {
			return renewed, err
		}
		if done {
			renewed++
		}
	}
	return renewed, nil
}

// Written returns when the outcome of a round was written.
func (c *Catalog) Written(e manifest.Round) (time.Time, error) {
	info, err := c.files.FS.Stat(c.outcomePath(e))
	return info.Modified, err
}

// RenewOutcome gives an outcome a new file, and reports whether it has. It does nothing unless the outcome is want.
//
// Preconditions: the packs of a manifest are claimed. A deletion by an older release may be undone, and the checkpoint
// must then be whole.
func (c *Catalog) RenewOutcome(e manifest.Round, want func(Outcome) bool) (bool, error) {
	rec, err := c.ReadOutcome(e)
	if err != nil || rec.raw == nil || !want(rec.Outcome) {
		return false, err
	}
	switch err := c.rewriteOutcome(e, rec, rec.raw); {
	case errors.Is(err, errOvertaken):
		return false, nil
	case err != nil:
		return false, fmt.Errorf("renew the %s: %w", outcomeContext(e), err)
	}
	return true, nil
}

// Renewal is a round that protects the packs of a checkpoint while its files are renewed. One runs at a time: the next
// one ends it.
type Renewal struct {
	Round manifest.Round

	catalog    *Catalog
	checkpoint manifest.Round
	size       int64 // of its manifest
}

// BeginRenewal claims the packs of a checkpoint. next is the result of EndRenewals, or the round after that of the
// caller's last Renewal. Callers must call End.
//
// On error: ErrNotFound if the checkpoint has just been deleted.
func (c *Catalog) BeginRenewal(ctx context.Context, m *manifest.Manifest, next manifest.Round) (*Renewal, error) {
	n := &Renewal{Round: next, catalog: c, checkpoint: m.Round()}
	if err := c.Claim(next, Copier, m.Packs); err != nil {
		return nil, err
	}
	info, err := c.files.FS.Stat(c.outcomePath(m.Round()))
	if n.size = info.Size; err == nil {
		_, err = c.Manifest(ctx, m.Cluster, m.Epoch) // after the claim, as for a Hold
	}
	if err == nil {
		err = n.Check()
	}
	if err != nil {
		return nil, errors.Join(err, n.End(ctx))
	}
	return n, nil
}

// EndRenewals ends a Renewal that has not ended, because it was killed or still runs. It returns the round of the next.
func (c *Catalog) EndRenewals(ctx context.Context) (next manifest.Round, err error) {
	last, err := c.LastEpoch(ctx, RenewalCluster)
	if err != nil {
		return next, err
	}
	claims, err := c.files.List(c.claimDir(RenewalCluster))
	if err != nil {
		return next, err
	}
	next = manifest.Round{Cluster: RenewalCluster, Epoch: last + 1}
	for _, name := range claims { // in the order of their epochs
		if epoch, _, ok := parseClaimName(name); ok && epoch > last {
			if err := c.Abort(ctx, RenewalCluster, epoch, "another renewal has begun"); err != nil {
				return next, err
			}
			next.Epoch = epoch + 1
		}
	}
	return next, nil
}

// Check returns nil while the packs are protected, and ErrNotFound once the checkpoint is deleted.
func (n *Renewal) Check() error {
	c := n.catalog
	if info, err := c.files.FS.Stat(c.outcomePath(n.checkpoint)); err != nil {
		return err
	} else if info.Size != n.size {
		return fmt.Errorf("%s has been deleted or replaced: %w", n.checkpoint.Title(), ErrNotFound)
	}
	switch _, err := c.files.FS.Stat(c.outcomePath(n.Round)); {
	case err == nil:
		return fmt.Errorf("the round of this renewal: %w", errOvertaken)
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
	return nil
}

// End lets sweeps remove the claim, also after ctx has ended.
func (n *Renewal) End(ctx context.Context) error {
	return n.catalog.Abort(context.WithoutCancel(ctx), RenewalCluster, n.Round.Epoch, "the renewal has ended")
}
