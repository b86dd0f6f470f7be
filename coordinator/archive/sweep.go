package archive

import (
	"context"

	"fermata/imageio/prune"
)

// Garbage receives a value when checkpoints have been deleted whose data only Sweep frees.
func (a *Archive) Garbage() <-chan struct{} { return a.garbage }

func (a *Archive) noteGarbage() {
	select {
	case a.garbage <- struct{}{}:
	default: // one sweep frees the data of all
	}
}

// Sweep frees the data that nothing needs, for all clusters together. It runs beside everything else, and may
// wait for the rounds in flight. After an error, Garbage has a value.
func (a *Archive) Sweep(ctx context.Context, rounds prune.Rounds) error {
	var report prune.SweepReport
	err := a.CheckOwner(ctx)
	if err == nil {
		report, err = prune.SweepBeside(ctx, a.upkeep(ctx), rounds)
	}
	if err != nil {
		a.noteGarbage()
		return err
	}
	a.awaitsRoom.Store(report.Bare)
	a.keepReserve(ctx)
	a.log.Info("space of deleted checkpoints freed", "packs", report.Packs, "freed-bytes", report.FreedBytes)
	return nil
}

// AwaitsRoom reports whether the latest Sweep has left tombstones that had no room. Another one should follow in a
// while, because sweeps of older releases stop at those.
func (a *Archive) AwaitsRoom() bool { return a.awaitsRoom.Load() }
