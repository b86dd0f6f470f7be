package keeper

import (
	"time"

	"fermata/coordinator/archive"
	"fermata/coordinator/history"
	"fermata/protocol/api"
)

// WatchPurge warns of files that are near the age at which the site purges them, until the keeper is closed. It
// looks daily, and at least four times in the last quarter of that age. With an age of 0, it does nothing.
func (k *Keeper) WatchPurge(age time.Duration, a *archive.Archive) {
	if age == 0 {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.spawn(func() {
		for k.ctx.Err() == nil {
			pause := max(min(age/16, 24*time.Hour), time.Second)
			switch warning, err := a.PurgeWarning(k.ctx, age, k.Clock.Now()); {
			case err != nil && k.ctx.Err() == nil:
				k.Logger.Warn("cannot check whether files are near the purge age", "error", err)
				pause = min(pause, idle)
			case warning != "":
				k.Logger.Warn("a purge may soon destroy checkpoints", "reason", warning)
				k.History.Record(&api.HistoryEntry{Kind: history.PurgeNear, Text: warning})
			}
			k.sleep(k.Clock.Now().Add(pause), nil)
		}
	})
}
