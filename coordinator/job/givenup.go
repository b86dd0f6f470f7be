package job

import (
	"context"

	"fermata/coordinator/internal/claim"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
)

// givenUp returns a test for the checkpoints that a fresh start has given up. They stay for as long as the rules of
// their cluster keep them, in case that start was a mistake, but they are the first to go if their user needs room.
func givenUp(c store.Cluster) func(epoch uint64) bool {
	return func(epoch uint64) bool { return epoch < c.Job.Oldest && epoch != c.Lineage.Origin }
}

// deleteGivenUp deletes these checkpoints. It gives way to other work, and then returns class busy.
func (j *Jobs) deleteGivenUp(ctx context.Context, c store.Cluster) error {
	return claim.Yielding(ctx, func(ctx context.Context, giveWay context.CancelCauseFunc) error {
		work := term.Work{Text: "deletion of checkpoints that a job has given up", Cluster: c.Name, GiveWay: giveWay}
		end, err := j.Term.BeginDeletion(ctx, work)
		if err != nil {
			return err
		}
		defer end()
		if c, err = j.Store.Cluster(ctx, c.Name); err != nil { // it may have been rolled back meanwhile
			return err
		}
		return j.Archive.DiscardSome(ctx, c.Name, givenUp(c))
	})
}
