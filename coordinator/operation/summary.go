package operation

import (
	"context"
	"fmt"
	"strings"
	"time"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/record"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// summary describes the result of an operation for the history. result may be nil.
func summary(result *api.Event) history.Result {
	if c := result.GetCheckpoint(); c != nil {
		texts := []string{"took " + c.GetId()}
		if c.GetStopped() {
			texts[0] += " and stopped the cluster"
		}
		if c.GetNotFinal() != "" {
			texts = append(texts, "not final: "+c.GetNotFinal())
		}
		return history.Result{Text: strings.Join(append(texts, c.GetWarnings()...), "; "), Checkpoint: c.GetId(), Report: result}
	}
	report := result.GetRestart()
	if report == nil {
		return history.Result{}
	}
	texts := []string{"restarted from " + report.GetCheckpointId()}
	if report.GetLevel() == api.LevelTransient {
		texts[0] += " (transient)"
	}
	if lost := time.Duration(report.GetLostWorkMs()) * time.Millisecond; lost > 0 {
		texts = append(texts, fmt.Sprintf("up to %s of work are lost", lost.Round(100*time.Millisecond)))
	}
	for _, finding := range report.GetSkipped() {
		texts = append(texts, "skipped "+finding)
	}
	return history.Result{Text: strings.Join(append(texts, report.GetWarnings()...), "; "), Checkpoint: report.GetCheckpointId(), Report: result}
}

// outcome finds out what has become of an operation that had to be recovered.
func (r *Runner) outcome(ctx context.Context, op store.Operation) (history.Result, error) {
	done := history.Result{Text: "completed after an interruption"}
	c, err := r.Store.Cluster(ctx, op.Cluster)
	switch {
	case err != nil:
		return history.Result{}, fault.Wrap(fault.Unknown, err, "interrupted")
	case op.Kind == store.Checkpoint:
		done.Checkpoint = record.ID(op.Cluster, op.Epoch)
		if !c.Checkpoints.Last.Equal(op.Started) { // see checkpoint.recover
			return history.Result{}, fault.New(fault.Aborted, "interrupted before checkpoint %s was known to be committed", done.Checkpoint)
		}
		return done, nil
	case op.Kind == store.Stop && !life.MayHaveGuests(c),
		op.Kind != store.Stop && life.Of(c).Up() && c.Since >= op.Epoch:
		return done, nil
	default:
		return history.Result{}, fault.New(fault.Aborted, "interrupted; the cluster is %s", strings.TrimSuffix(status.Word(c.State)+": "+c.Reason, ": "))
	}
}
