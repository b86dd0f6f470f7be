package visit

import (
	"fmt"
	"time"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
)

var tooTight = excuse.Either(excuse.Mentions("budget|waited too long|watchdog"), excuse.Exits(excuse.StatusDeadline))

// TightPause gives busy guests so small a pause budget that checkpoints are refused or given up. Those that succeed
// must be right all the same.
func TightPause(a *Walk) error {
	b := a.NewVisitor(Prefix)
	b.Shape.Busy, b.Shape.MTU, b.GuestMiB = true, 0, plan.Pick(a.Rand, 24, 48)
	b.Pause = plan.Pick(a.Rand, 50*time.Millisecond, 50*time.Millisecond, 200*time.Millisecond)
	return a.Visit(b, func(v *Walk) error {
		saved := false
		for _, flags := range []string{"--mode stop", "", v.CheckpointFlags()} {
			err := v.TakeUnless(tooTight, flags)
			if v.Unexcused(err) != nil {
				return err
			}
			if err == nil {
				if err := v.judgeBudget(b.Pause); err != nil {
					return err
				}
			}
			v.Saw("checkpoints with a tight budget", fmt.Sprint("taken-", err == nil))
			if saved = saved || err == nil; v.OneIn(2) {
				v.Sleep(100 * time.Millisecond) // the working set opens again
			}
			if err := v.Question(); err != nil {
				return err
			}
		}
		if !saved {
			return nil
		}
		return v.BackAndQuestion()
	})
}

// judgeBudget checks the pauses of the latest checkpoint. Resuming takes time of its own, much on a busy machine.
func (a *Walk) judgeBudget(budget time.Duration) error {
	taken := a.Turn.Taken[len(a.Turn.Taken)-1]
	for name, pause := range taken.Pauses {
		if pause > budget+a.Lease {
			return model.LongPause.Found("%s has paused guest %s for %s, with a budget of %s", taken.ID, name, pause, budget)
		}
	}
	return nil
}
