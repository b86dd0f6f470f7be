package walker

import (
	"fermata/experiments/walk/internal/job"
	"fermata/experiments/walk/internal/rig"
)

func (a *act) job() error    { return a.forJob().Run(a.newName("job")) }
func (a *act) ownJob() error { return a.forJob().RunOwn(a.newName("job")) }

func (a *act) consoleJob() error { return a.forJob().RunConsoles(a.newName("job")) }

func (a *act) forJob() job.Walk {
	return job.Walk{
		Ctx: a.ctx, Rig: a.rig, Rand: a.rand, GuestDir: a.GuestDir, Log: a.log, Saw: a.saw, Command: a.run, Await: a.await,
		KillAgent: func(h *rig.Host) error { return a.killOn(h, rig.Agent) },
	}
}
