package rounds

import (
	"context"
	"time"

	"fermata/coordinator/nodeconn"
	"fermata/protocol/api"
	"fermata/protocol/round"
)

// reportsPerBudget is how often a node is asked for its progress within Config.Prepare, at least.
const reportsPerBudget = 4

// awaitPrepared repeats msg until the node's guests are ready. Progress gives the round more time. The Lead ends
// a round in which no node makes any.
func (r *run) awaitPrepared(
	ctx context.Context, id round.NodeID, client api.NodeClient, msg *api.PrepareRoundRequest, post func(func()),
) error {
	msg.ReportAfterMs = uint64(max(min(waitingEvery, r.d.cfg.Prepare/reportsPerBudget).Milliseconds(), 1))
	ask := func(ctx context.Context) (*api.PrepareRoundReply, error) { return client.PrepareRound(ctx, msg) }
	for before := uint64(0); ; {
		reply, err := nodeconn.Once(ctx, r.d.prepareBudget(r.job), ask)
		if err != nil {
			return err
		}
		if !reply.GetPreparing() {
			break
		}
		if done := reply.GetDoneBytes(); done > before {
			before = done
			post(func() { r.preparing(id, done, reply.GetTotalBytes()) })
		}
	}
	// If the round has failed at the node meanwhile, the cut shows that.
	remind := func(ctx context.Context) { _, _ = nodeconn.Once(ctx, r.d.cfg.Finish, ask) }
	post(func() {
		r.ready = append(r.ready, remind)
		if total := r.toPrepare[id]; total > 0 {
			r.preparing(id, total, total)
		}
	})
	return nil
}

// preparing notes the progress of a node.
func (r *run) preparing(id round.NodeID, done, total uint64) {
	if r.lead.Phase() != round.PhasePrepare {
		return
	}
	r.lead.Progressed()
	r.toPrepare[id] = total
	r.job.Progress(&api.Event{Step: string(round.StepPrepare), Node: string(id), DoneBytes: done, TotalBytes: total})
}

// remindReady tells the nodes that are ready, at intervals, that the round continues. Otherwise they would take the
// coordinator for lost while another node prepares.
func (r *run) remindReady() {
	if r.lead.Phase() != round.PhasePrepare || time.Since(r.begun) < time.Duration(r.reminded+1)*r.d.cfg.KeepAlive {
		return
	}
	r.reminded++
	for _, remind := range r.ready {
		r.calls.Go(func() { remind(r.forward) })
	}
}
