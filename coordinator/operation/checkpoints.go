package operation

import (
	"context"
	"fmt"

	"fermata/coordinator/history"
	"fermata/coordinator/record"
	"fermata/coordinator/term"
	"fermata/internal/plural"
	"fermata/protocol/api"
)

// stepVerify is the only step of a verification in progress events.
const stepVerify = "verify"

// verified reports how many bytes a verification has read.
func (p Progress) verified(done, total int64) {
	p(&api.Event{Step: stepVerify, DoneBytes: uint64(done), TotalBytes: uint64(total)})
}

// Verify reads and verifies every byte of a checkpoint. Damage is part of the report, not
// an error.
func (r *Runner) Verify(ctx context.Context, cluster string, epoch uint64, p Progress) (*api.Event, error) {
	id := record.ID(cluster, epoch)
	end, err := r.Term.UsePacks(ctx, term.Work{Text: "verification of checkpoint " + id, Cluster: cluster})
	if err != nil {
		return nil, err
	}
	defer end()
	p(&api.Event{Step: stepVerify})
	var report *api.VerifyReport
	err = r.History.Run(ctx, &api.Operation{Kind: history.Verify, Cluster: cluster}, func(ctx context.Context) (_ history.Result, err error) {
		report, err = r.Archive.Verify(ctx, cluster, epoch, p.verified)
		found := plural.Count(len(report.GetDamage()), "damaged object")
		return history.Result{Text: fmt.Sprintf("%s: %s", id, found), Checkpoint: id}, asked(ctx, err)
	})
	if err != nil {
		return nil, r.explainMissing(ctx, cluster, epoch, err)
	}
	if all := report.GetDamage(); len(all) > 0 {
		r.History.Record(&api.HistoryEntry{Kind: history.Damage, Cluster: cluster, Text: fmt.Sprintf("%s: %s: %s", id, all[0].GetObject(), all[0].GetReason())})
	}
	return &api.Event{Result: &api.Event_Verify{Verify: report}}, nil
}

// DeleteCheckpoint deletes a checkpoint and frees the data that only it needed. While rounds are in
// flight, the keeper frees the data later.
func (r *Runner) DeleteCheckpoint(ctx context.Context, cluster string, epoch uint64) (*api.DeleteCheckpointReply, error) {
	end, err := r.Term.BeginDeletion(ctx, term.Work{Text: "deletion of checkpoint " + record.ID(cluster, epoch), Cluster: cluster})
	if err != nil {
		return nil, err
	}
	defer end()
	reply, id := &api.DeleteCheckpointReply{}, record.ID(cluster, epoch)
	err = r.History.Run(ctx, &api.Operation{Kind: history.DeleteCheckpoint, Cluster: cluster}, func(ctx context.Context) (_ history.Result, err error) {
		if err := r.releaseStable(ctx, cluster, epoch); err != nil {
			return history.Result{}, err
		}
		reply.FreedBytes, err = r.Archive.DeleteBeside(ctx, cluster, epoch, r.Term.Rounds, r.Store.Operations, r.stillNeeded)
		return history.Result{Text: "deleted " + id, Checkpoint: id}, asked(ctx, err)
	})
	return reply, err
}
