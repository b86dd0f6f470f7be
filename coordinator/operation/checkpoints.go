package operation

import (
	"context"

	"fermata/coordinator/record"
	"fermata/coordinator/term"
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
	end, err := r.Term.UsePacks(ctx, term.Work{Text: "verification of checkpoint " + record.ID(cluster, epoch)})
	if err != nil {
		return nil, err
	}
	defer end()
	p(&api.Event{Step: stepVerify})
	report, err := r.Archive.Verify(ctx, cluster, epoch, p.verified)
	if err != nil {
		return nil, asked(ctx, err)
	}
	return &api.Event{Result: &api.Event_Verify{Verify: report}}, nil
}

// DeleteCheckpoint deletes a checkpoint and frees the data that only it needed.
func (r *Runner) DeleteCheckpoint(ctx context.Context, cluster string, epoch uint64) (*api.DeleteCheckpointReply, error) {
	end, err := r.Term.BeginDeletion(ctx, term.Work{Text: "deletion of checkpoint " + record.ID(cluster, epoch)})
	if err != nil {
		return nil, err
	}
	defer end()
	freed, err := r.Archive.Delete(ctx, cluster, epoch, r.Store.Operations, r.holds().Needed)
	if err != nil {
		return nil, asked(ctx, err)
	}
	return &api.DeleteCheckpointReply{FreedBytes: freed}, nil
}
