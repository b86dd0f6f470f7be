package keeper

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/coordinator/archive"
	"fermata/coordinator/history"
	"fermata/coordinator/internal/duty"
	"fermata/coordinator/record"
	"fermata/imageio/scrub"
	"fermata/internal/plural"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Verification says how the leader verifies the repository. The zero value never does.
type Verification struct {
	Every time.Duration
	Parts int // each time, it reads one of so many parts of the data; 0: all of it
}

// maxParts is the limit of scrub.CheckOptions.
const maxParts = 1 << 16

// Validate reports why the settings cannot be used.
func (v Verification) Validate() error {
	switch {
	case v == Verification{}:
		return nil
	case v.Every < time.Second:
		return fmt.Errorf("every: %s, want at least 1s", v.Every)
	case v.Parts < 0 || v.Parts > maxParts:
		return errors.New("part: want 1/1 to 1/65536")
	}
	return nil
}

// Verify verifies one part of the repository in each period, until the keeper is closed. Periods are
// counted from 1970, so all leaders agree on which part is next.
func (k *Keeper) Verify(v Verification, a *archive.Archive) {
	if v.Every == 0 {
		return
	}
	verify := func(ctx context.Context) (time.Time, error) {
		period := k.Clock.Now().UnixNano() / int64(v.Every)
		begins, next := time.Unix(0, period*int64(v.Every)), time.Unix(0, (period+1)*int64(v.Every))
		done, err := k.History.Entries(ctx, func(e *api.HistoryEntry) bool {
			op := e.GetOperation()
			// One in a later period was dated by a clock that has been set back since.
			inPeriod := op.GetBegunUnixNs() >= begins.UnixNano() && op.GetBegunUnixNs() < next.UnixNano()
			return op.GetKind() == history.Scrub && inPeriod && op.GetState() != api.OperationState_OPERATION_STATE_CANCELLED
		})
		switch parts := max(v.Parts, 1); {
		case err != nil:
			return k.Clock.Now().Add(turnRetry), err
		case len(done) == 0:
			if err = k.scrub(a, int(period%int64(parts))+1, parts); fault.ClassOf(err) == fault.Aborted {
				err = nil // an operator has cancelled it
			}
		case done[len(done)-1].GetKind() == history.Scrub+history.Failed: // under an earlier leader
			err = errors.New(done[len(done)-1].GetText())
		}
		return next, err
	}
	k.serveSite(duty.Duty{Name: "verification", Do: verify, Clock: k.Clock, Patience: max(v.Every, duty.Lengthy)})
}

func (k *Keeper) scrub(a *archive.Archive, part, parts int) error {
	op := &api.Operation{Kind: history.Scrub, By: history.Automatic, BegunUnixNs: k.Clock.Now().UnixNano()}
	return k.History.Run(k.ctx, op, func(ctx context.Context) (history.Result, error) {
		report, err := a.Scrub(ctx, part, parts)
		if err != nil && ctx.Err() != nil {
			err = fault.Wrap(fault.Aborted, context.Cause(ctx), "cancelled")
		}
		k.recordDamage(report)
		return history.Result{Text: fmt.Sprintf("part %d of %d: %s, %d bytes read, %s", part, parts,
			plural.Count(report.Checkpoints, "checkpoint"), report.Bytes,
			plural.Count(len(report.Damage), "damaged object"))}, err
	})
}

// recordDamage adds an entry to the history for each cluster with damaged checkpoints, and one for other
// damage.
func (k *Keeper) recordDamage(report scrub.CheckReport) {
	told := map[string]bool{}
	tell := func(cluster, what string, d scrub.CheckDamage) {
		if !told[cluster] {
			told[cluster] = true
			k.History.Record(&api.HistoryEntry{Kind: history.Damage, Cluster: cluster, Text: fmt.Sprintf("%s%s: %s", what, d.Object, d.Reason)})
		}
	}
	for _, d := range report.Damage {
		for _, hit := range d.Hits {
			tell(hit.Cluster, record.ID(hit.Cluster, hit.Epoch)+": ", d)
		}
		if len(d.Hits) == 0 {
			tell("", "", d)
		}
	}
}
