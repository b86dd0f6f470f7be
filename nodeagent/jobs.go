package nodeagent

import (
	"context"
	"errors"
	"slices"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/wait"
)

// jobPoll is the interval at which the agent looks for jobs that have begun or ended.
const jobPoll = time.Second

// watchJobs looks after the batch jobs of this node until ctx ends. It reports their attempts to the coordinator,
// renews their certificates, and destroys the guests of those that have ended.
func (a *Agent) watchJobs(ctx context.Context) {
	var known []*api.Job
	var said string
	for ctx.Err() == nil {
		if now := a.roster.Attempts(a.cfg.Jobs); !slices.EqualFunc(now, known, (*api.Job).Is) {
			known = now
			a.tell()
		}
		var errs []error
		admitted := a.cfg.Jobs.All()
		if len(admitted) > 0 {
			errs = append(errs, a.cfg.Jobs.OfferRoom(uint64(a.cfg.MemoryBytes)))
		}
		for _, j := range admitted {
			if a.cfg.Identity != nil {
				errs = append(errs, j.Renew(a.cfg.Identity))
			}
		}
		err := errors.Join(append(errs, a.keeper.EndOrphans(ctx))...)
		if err != nil && ctx.Err() == nil && err.Error() != said {
			said = err.Error()
			a.log.Error("cannot look after the jobs of this node, retrying", "error", err)
		}
		pause := jobPoll
		if len(known) == 0 {
			pause = a.soonAfterStart(pause)
		}
		_ = wait.For(ctx, pause) // the loop looks at ctx
	}
}
