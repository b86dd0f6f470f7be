package archive

import (
	"context"
	"time"

	"fermata/coordinator/store"
	"fermata/imageio/scrub"
	"fermata/imageio/stats"
)

// PurgeWarning returns a warning if needed files are near the age at which the site purges files, or an empty string.
func (a *Archive) PurgeWarning(ctx context.Context, age time.Duration, now time.Time) (string, error) {
	return stats.PurgeWarning(ctx, a.upkeep(ctx), age, now)
}

// Renew writes the needed files anew that are old, considering the age at which the site purges files.
func (a *Archive) Renew(ctx context.Context, age time.Duration, now time.Time) error {
	if err := a.CheckOwner(ctx); err != nil {
		return err
	}
	opt := scrub.RenewOptions{Before: now.Add(-stats.PurgeAge(age).Renewal()), Passing: store.IsJobCluster}
	report, err := scrub.Renew(ctx, a.upkeep(ctx), opt)
	if report != (scrub.RenewReport{}) {
		a.noteGarbage() // its claims
		a.log.Info("old files renewed", "packs", report.Packs, "pack-bytes", report.Bytes, "other-files", report.Files)
	}
	return err
}
