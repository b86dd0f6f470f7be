package walker

import (
	"fmt"
	"slices"

	"fermata/experiments/walk/internal/campaign"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/rig"
	"fermata/experiments/walk/internal/visit"
	"fermata/protocol/failpoint"
)

// step is something that the walk does. To add one, write its function, and add a row to steps.
type step struct {
	name   string
	role   plan.Role
	weight int // 0: only on request
	traits traits
	points []failpoint.Point // that it may reach
	run    func(*act) error  // returns errSkipped if it has nothing to work on
}

type traits int

const (
	staple    traits = 1 << iota // see plan.Option
	claims                       // likewise
	saves                        // likewise
	reveals                      // likewise
	tiered                       // needs tiers
	contained                    // needs a container
	ceph                         // needs CephFS
	saved                        // the cluster first gets a stable checkpoint, unless it has one
	undrained                    // it mostly gets a transient one, too, if there are tiers
	leads                        // always begins before the step that it disturbs
	lasts                        // often does
	lengthy                      // takes seconds

	// The subjects of a step. Steps with a common one meet more often.
	onTier
	onRepo
	onRound
	onLazy
	onFinal

	everySubject = onTier | onRepo | onRound | onLazy | onFinal

	ofCampaign = saved | lengthy | onRepo | onLazy
	ofCeph     = ceph | staple | lasts | onRepo
)

var steps = []step{
	{"checkpoint", plan.Work, 32, saves | staple | claims | undrained | onRound, roundPoints, (*act).checkpoint},
	{"background", plan.Work, 4, claims | onRepo, roundPoints, (*act).checkpointInBackground},
	{"transient", plan.Work, 24, saves | staple | tiered | claims | onTier, transientPoints, (*act).transient},
	{"drain", plan.Work, 26, saves | tiered | undrained | staple | onTier, drainPoints, (*act).drain},
	{"schedule", plan.Work, 6, 0, transientPoints, (*act).schedule},
	{"trickle", plan.Work, 4, onRepo, nil, (*act).trickle},
	{"retention", plan.Work, 3, 0, nil, (*act).retention},
	{"recovery", plan.Work, 3, 0, nil, (*act).switchRecovery},
	{"wait", plan.Work, 4, 0, transientPoints, (*act).letRun},

	{"rollback", plan.Work, 28, staple | saved | claims | reveals, restorePoints, (*act).rollBack},
	{"move", plan.Work, 14, saved | undrained | claims | onTier | onLazy, restorePoints, (*act).relocate},
	{"restart", plan.Work, 8, saved | claims | onLazy, restorePoints, (*act).restart},
	{"dry-run", plan.Work, 6, saved | onRound, nil, (*act).dryRun},
	{"follow", plan.Solo, 2, saved, nil, (*act).followConsole},
	{"branch", plan.Work, 6, saved | onLazy, restorePoints, (*act).branch},
	{"boot", plan.Work, 2, claims, restorePoints, (*act).boot},
	{"final", plan.Work, 8, saves | claims | undrained | onRound | onRepo | onFinal, plannedPoints, (*act).final},
	{"node-drain", plan.Work, 4, claims | onRound | onFinal, plannedPoints, (*act).drainNode},
	{"node-leave", plan.Work, 5, claims | undrained | onTier | onRepo | onFinal, plannedPoints, (*act).leave},
	{"no-room", plan.Work, 5, claims | undrained | onRound | onRepo | onFinal, plannedPoints, (*act).waitForRoom},
	{"short-notice", plan.Solo, 1, 0, nil, (*act).shortNotice},
	{"overdue", plan.Solo, 1, 0, nil, (*act).overdue},
	{"delete-cluster", plan.Work, 4, saved | undrained | claims | onRepo, drainPoints, (*act).deleteCluster},
	{"down", plan.Work, 4, saved | undrained | claims | onRepo | onLazy, drainPoints, (*act).down},
	{"reboot", plan.Work, 3, onRound, nil, (*act).reboot},
	{"power-off", plan.Work, 3, onRound, nil, (*act).powerOff},
	{"move-base", plan.Solo, 2, 0, nil, (*act).moveBase},
	{"mistakes", plan.Solo, 2, saved, nil, (*act).mistakes},

	{"tight-pause", plan.Solo, 1, 0, nil, visiting(visit.TightPause)},
	{"odd-machine", plan.Solo, 1, 0, nil, visiting(visit.OddMachine)},
	{"firmware", plan.Solo, 1, 0, nil, visiting(visit.Firmware)},
	{"console-full", plan.Solo, 0, 0, nil, visiting(visit.FullConsole)},
	{"trace", plan.Solo, 1, 0, nil, visiting(visit.Trace)},
	{"repeat", plan.Solo, 1, 0, nil, visiting(visit.Repeat)},
	{"direct", plan.Solo, 1, 0, nil, (*act).callDirectly},
	{"uplink", plan.Solo, 1, 0, nil, visiting(visit.Uplink)},
	{"bridged", plan.Solo, 1, 0, nil, visiting(visit.Bridged)},
	{"adopt", plan.Solo, 1, 0, nil, visiting(visit.Adopt)},
	{"remove-image", plan.Solo, 1, 0, nil, visiting(visit.LoseStoredImage)},
	{"damage-pack", plan.Solo, 1, 0, nil, (*act).damagePack},

	{"delete", plan.Work, 8, saved | onRepo, nil, (*act).deleteCheckpoint},
	{"prune", plan.Work, 16, saved | staple | reveals, nil, (*act).prune},
	{"compact", plan.Work, 6, saved | onRepo | onLazy, nil, (*act).compact},
	{"renew", plan.Work, 4, saved | onRepo | onLazy, nil, (*act).renew},
	{"export-import", plan.Work, 4, saved | onRepo, nil, (*act).exportAndImport},
	{"verify", plan.Work, 4, saved, nil, (*act).verify},

	{"replace-image", plan.Work, 10, contained | staple | saved | claims | onLazy, restorePoints, (*act).replaceImage},
	{"lose-image", plan.Solo, 6, contained | staple, nil, (*act).loseImage},
	{"purge-cache", plan.Solo, 6, contained | staple, nil, (*act).purgeCache},
	{"step-clock", plan.Work, 3, contained | saved | claims, restorePoints, (*act).stepClock},
	{"login", plan.Work, 8, contained | staple | onRound, nil, (*act).login},
	{"job", plan.Solo, 3, contained | staple, nil, (*act).job},
	{"own-job", plan.Solo, 2, contained | staple, nil, (*act).ownJob},
	{"console-job", plan.Solo, 2, contained | staple, nil, (*act).consoleJob},

	{"campaign-run", plan.Work, 1, ofCampaign, plannedPoints, startCampaign(campaign.Run)},
	{"campaign-explore", plan.Work, 1, ofCampaign, plannedPoints, startCampaign(campaign.Explore)},
	{"campaign-crashes", plan.Work, 1, ofCampaign, plannedPoints, startCampaign(campaign.Crashes)},
	{"campaign-services", plan.Work, 1, contained | lengthy | onRepo, plannedPoints, (*act).startServices},
	{"campaign-clean", plan.Work, 2, onRepo, nil, (*act).cleanCampaign},

	{"inject-wire", plan.Work, 6, lasts | onRound, nil, (*act).injectWire},
	{"inject-filtered", plan.Work, 3, lasts | onRound, nil, (*act).injectFiltered},
	{"inject-guest", plan.Work, 3, lasts, nil, (*act).injectGuest},
	{"inject-disk", plan.Work, 4, lasts | onRound, nil, (*act).injectDisk},
	{"inject-reset", plan.Work, 3, lasts, nil, (*act).injectReset},
	{"inject-freeze", plan.Work, 2, lasts | onRound, nil, (*act).injectFreeze},
	{"lose-writes", plan.Work, 2, lasts | onRound, nil, (*act).loseWrites},
	{"guest-crash", plan.Solo, 2, 0, nil, (*act).crashGuest},

	{"cancel", plan.Rider, 24, staple | leads | onRound, nil, (*act).cancel},
	{"failpoint", plan.Rider, 24, leads | onRound, nil, (*act).failAtPoint},
	{"lose-leader", plan.Rider, 24, staple | leads | onLazy | onFinal, nil, (*act).loseLeader},
	{"slow-storage", plan.Rider, 48, staple | leads | onFinal, nil, (*act).slowStorage},
	{"ambush", plan.Rider, 12, leads | onRound | onLazy, nil, (*act).ambush},
	{"spill-fails", plan.Rider, 12, leads | onRound, nil, (*act).failSpill},
	{"deaf-guest", plan.Fault, 4, lasts | onRound, nil, (*act).deafGuest},
	{"upgrade", plan.Fault, 5, onRound, nil, (*act).upgrade},
	{"kill-coordinator", plan.Fault, 2, 0, nil, kill(rig.Coordinator)},
	{"kill-agent", plan.Fault, 4, 0, nil, kill(rig.Agent)},
	{"kill-data-plane", plan.Fault, 2, 0, nil, kill(rig.DataPlane)},
	{"kill-watchdog", plan.Fault, 2, onRound, nil, kill(rig.Watchdog)},
	{"kill-filler", plan.Fault, 4, saved | onLazy, nil, (*act).killFiller},
	{"kill-gateway", plan.Fault, 2, 0, nil, kill(rig.Gateway)},
	{"kill-sentry", plan.Fault, 1, 0, nil, (*act).killSentry},
	{"kill-qemu", plan.Fault, 4, saved, nil, kill(rig.QEMU)},
	{"kill-node", plan.Fault, 3, saved | onTier, nil, (*act).killNode},
	{"outcast", plan.Solo, 1, 0, nil, (*act).outcast},
	{"freeze", plan.Fault, 2, lasts, nil, (*act).freeze},
	{"cut-off", plan.Fault, 3, lasts, nil, (*act).cutOff},
	{"tier-full", plan.Fault, 6, lasts | tiered | onTier, nil, fill(rig.Tier)},
	{"tier-absent", plan.Fault, 4, lasts | tiered | onTier, nil, hide(rig.Tier)},
	{"state-full", plan.Fault, 3, lasts | onLazy, nil, fill(rig.State)},
	{"state-absent", plan.Fault, 2, lasts, nil, hide(rig.State)},
	{"repo-full", plan.Fault, 5, lasts | onRepo, nil, onStorage(fill(rig.Repository))},
	{"repo-absent", plan.Fault, 4, lasts | onRepo, nil, onStorage(hide(rig.Repository))},
	{"mds-freeze", plan.Fault, 5, ofCeph, nil, onStorage(outage((*act).freezeServer).hold)},
	{"mds-kill", plan.Fault, 4, ofCeph, nil, onStorage(outage((*act).killServer).hold)},
	{"evict", plan.Fault, 6, ofCeph, nil, onStorage(outage((*act).evictAny).hold)},
	{"base-outage", plan.Fault, 3, lasts | onLazy, nil, (*act).evictBases},
	{"etcd-restore", plan.Solo, 1, 0, nil, (*act).restoreEtcd},
}

// favouredWeight is that of the steps in Config.Favour, and above all others.
const favouredWeight = 64

// Names returns the names of all steps.
func Names() (names []string) {
	for _, s := range steps {
		names = append(names, s.name)
	}
	return names
}

// CheckMove returns an error unless the steps of a move exist, and can be taken together.
func CheckMove(m plan.Move) error {
	for i, name := range append([]string{m.Step}, m.Beside...) {
		if !slices.Contains(Names(), name) {
			return fmt.Errorf("there is no step %q", name)
		}
		switch role := stepNamed(name).role; {
		case i == 0 && role == plan.Rider:
			return fmt.Errorf("%s only disturbs another step", name)
		case len(m.Beside) > 0 && (role == plan.Solo || i == 0 && role != plan.Work):
			return fmt.Errorf("nothing may disturb %s", name)
		}
	}
	return nil
}

func stepNamed(name string) step {
	return steps[slices.IndexFunc(steps, func(s step) bool { return s.name == name })]
}

// options returns the steps that the settings and flags allow.
func (w *walker) options() (all []plan.Option) {
	for _, s := range steps {
		if slices.Contains(w.Favour, s.name) {
			s.weight, s.traits = favouredWeight, s.traits|staple
		}
		possible := (s.traits&tiered == 0 || w.Settings.TierMiB > 0) && (s.traits&contained == 0 || w.Settings.Container)
		possible = possible && s.weight > 0 && (s.name != "repo-full" || !w.rigConfig().OnDisk)
		if possible && (s.traits&ceph == 0 || w.Ceph) && !slices.Contains(w.Without, s.name) {
			all = append(all, plan.Option{
				Name: s.name, Role: s.role, Weight: s.weight, Subjects: uint(s.traits & everySubject),
				Staple: s.traits&staple != 0, Claims: s.traits&claims != 0, Reveals: s.traits&reveals != 0,
				Saves: s.traits&saves != 0,
			})
		}
	}
	return all
}
