package keeper

import (
	"context"
	"errors"
	"time"

	"fermata/coordinator/archive"
	"fermata/coordinator/history"
	"fermata/coordinator/internal/duty"
	"fermata/protocol/api"
)

// WatchPurge renews files before they reach the age at which the site purges them, and warns of those that are near it
// nevertheless, until the keeper is closed. It looks daily, and at least 16 times within that age. With an age of 0,
// it does nothing.
func (k *Keeper) WatchPurge(age time.Duration, a *archive.Archive) {
	if age == 0 {
		return
	}
	pause := max(min(age/16, 24*time.Hour), time.Second)
	look := func(ctx context.Context) (time.Time, error) {
		turn, end := context.WithTimeout(ctx, max(pause, time.Minute)) // a renewal that lags must not delay the warning
		defer end()
		next, renewErr := k.Clock.Now().Add(pause), a.Renew(turn, age, k.Clock.Now())
		warning, err := a.PurgeWarning(ctx, age, k.Clock.Now())
		if err != nil {
			return time.Time{}, errors.Join(renewErr, err)
		}
		if warning != "" {
			k.Logger.Warn("a purge may soon destroy checkpoints", "reason", warning)
			k.History.Record(&api.HistoryEntry{Kind: history.PurgeNear, Text: warning})
		}
		switch {
		case turn.Err() != nil: // it goes on at once
			return k.Clock.Now(), nil
		case renewErr != nil && warning == "": // a passing failure must not use up the time that is left
			next = k.Clock.Now().Add(min(pause, time.Hour))
		}
		return next, duty.Lasting(renewErr)
	}
	k.serveSite(duty.Duty{
		Name: "purge warnings", Do: look, Retry: min(pause, idle), Clock: k.Clock,
		Patience: pause + duty.Lengthy,
	})
}
