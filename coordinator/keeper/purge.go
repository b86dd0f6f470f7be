package keeper

import (
	"context"
	"time"

	"fermata/coordinator/archive"
	"fermata/coordinator/history"
	"fermata/coordinator/internal/duty"
	"fermata/protocol/api"
)

// WatchPurge warns of files that are near the age at which the site purges them, until the keeper is closed. It
// looks daily, and at least four times in the last quarter of that age. With an age of 0, it does nothing.
func (k *Keeper) WatchPurge(age time.Duration, a *archive.Archive) {
	if age == 0 {
		return
	}
	pause := max(min(age/16, 24*time.Hour), time.Second)
	look := func(ctx context.Context) (time.Time, error) {
		warning, err := a.PurgeWarning(ctx, age, k.Clock.Now())
		if err != nil {
			return time.Time{}, err
		}
		if warning != "" {
			k.Logger.Warn("a purge may soon destroy checkpoints", "reason", warning)
			k.History.Record(&api.HistoryEntry{Kind: history.PurgeNear, Text: warning})
		}
		return k.Clock.Now().Add(pause), nil
	}
	k.serveSite(duty.Duty{
		Name: "purge warnings", Do: look, Retry: min(pause, idle), Clock: k.Clock, Patience: duty.Lengthy,
	})
}
