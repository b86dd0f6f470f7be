package keeper

import (
	"context"
	"slices"
	"time"

	"fermata/coordinator/archive"
	"fermata/coordinator/history"
	"fermata/coordinator/internal/duty"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// sweepRest is how many times as long as it has worked a sweep rests afterwards. A sweep lists the whole repository,
// so it may keep the file system busy for only a part of the time.
const sweepRest = 9

// firstSweep is when a leader sweeps although it has deleted nothing. Its predecessor may have left garbage, and on
// a full file system no checkpoint succeeds that would lead to a deletion.
const firstSweep = 5 * time.Minute

// Sweep frees the data of deleted checkpoints until the keeper is closed. One sweep serves all clusters that have
// deleted any since the last one. No operation waits for it.
func (k *Keeper) Sweep(a *archive.Archive) {
	reported, first := "", k.Clock.After(firstSweep)
	garbage := func(ctx context.Context) {
		select {
		case <-a.Garbage():
		case <-first:
		case <-ctx.Done():
		}
	}
	sweep := func(ctx context.Context) (time.Time, error) {
		worked, err := k.sweep(a)
		if a.IsPaced() { // it has spared the file system already
			worked /= sweepRest
		}
		if a.AwaitsRoom() {
			first = k.Clock.After(firstSweep)
		}
		if err == nil || ctx.Err() != nil {
			reported = ""
			return time.Now().Add(sweepRest * worked), nil
		}
		if why := text.OneLine(err); why != reported {
			reported = why
			k.History.Record(&api.HistoryEntry{
				Kind: history.Retention + history.Failed, Text: "cannot free the space of deleted checkpoints: " + why,
			})
		}
		return time.Now().Add(min(sweepRest*worked, idle)), err
	}
	k.serveSite(duty.Duty{Name: "sweep", Await: garbage, Do: sweep, Retry: turnRetry, Patience: duty.Lengthy})
}

// keepApart waits until nothing uses packs, and keeps it so until end is called, if the rounds of some agent would fail
// beside a sweep. An operator's work then calls giveWay.
func (k *Keeper) keepApart(giveWay context.CancelCauseFunc) (end func(), err error) {
	end = func() {}
	err = wait.Until(k.ctx, time.Second, func() (bool, error) {
		nodes, err := k.Store.Nodes(k.ctx)
		if err != nil {
			return false, nil // no round begins without the store, and the space can wait
		}
		if !slices.ContainsFunc(nodes, func(n *api.NodeInfo) bool {
			return n.GetAlive() && !slices.Contains(n.GetFeatures(), api.FeatureTakeBack)
		}) {
			return true, nil
		}
		begun, err := k.Term.BeginDeletion(k.ctx, term.Work{Text: "a sweep of the repository", GiveWay: giveWay})
		if err == nil {
			end = begun
		}
		return err == nil, nil
	})
	return end, err
}

// sweep sweeps once, and returns how long that took without the wait for rounds.
func (k *Keeper) sweep(a *archive.Archive) (worked time.Duration, err error) {
	ctx, giveWay := context.WithCancelCause(k.ctx)
	defer giveWay(nil)
	end, err := k.keepApart(giveWay)
	if err != nil {
		return 0, err
	}
	defer end()
	begun := time.Now()
	var waited time.Duration
	err = a.Sweep(ctx, func() func(context.Context) error {
		await := k.Term.Rounds()
		if await == nil {
			return nil
		}
		return func(ctx context.Context) error {
			defer func(since time.Time) { waited += time.Since(since) }(time.Now())
			return await(ctx)
		}
	})
	if ctx.Err() != nil { // Garbage still has a value
		err = nil
	}
	return time.Since(begun) - waited, err
}
