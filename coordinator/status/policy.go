package status

import (
	"time"

	"fermata/coordinator/recovery"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fencing"
)

// scheduleStatus says what has become of the schedule of a cluster.
func scheduleStatus(c store.Cluster, plan spec.Schedule, works bool, now time.Time) *api.ScheduleStatus {
	done, every := c.Checkpoints, schedule.IntervalOf(plan, c, now)
	out := &api.ScheduleStatus{
		Schedule: plan.API(), IntervalMs: uint64(every.Milliseconds()),
		CostMs: uint64(done.Cost.Milliseconds()), Failures: uint32(done.Failures), Reason: done.Reason,
		LostMs: uint64(done.Lost.Milliseconds()),

		KeepAfterAutomaticOnly: !plan.Keep.IsZero() && !schedule.RetainsAfterAny(plan, c),
	}
	if !done.Last.IsZero() {
		out.LastUnixNs = done.Last.UnixNano()
	}
	if every > 0 && works {
		due := schedule.State{Every: every, Phase: schedule.Phase(c.Name), Done: done}.Due(now)
		if due.Before(now) { // it has to wait for its turn, or begins at any moment
			due = now
		}
		out.NextUnixNs = due.UnixNano()
	}
	return out
}

// recoveryStatus says what has become of the recovery policy of a cluster.
func recoveryStatus(c store.Cluster, p spec.Policies, now time.Time) *api.RecoveryStatus {
	r := c.Recovery
	out := &api.RecoveryStatus{
		Policy: p.RecoveryAPI(), Fencing: api.FencingOf(min(c.Fencing, fencing.End)),
		Phase: string(r.Phase), Failure: r.Failure, Reason: r.Reason, Attempts: uint32(r.Attempts),
	}
	if r.Phase == store.Pending {
		out.NextUnixNs = recovery.Due(r, p.Recovery, now).UnixNano()
	}
	return out
}
