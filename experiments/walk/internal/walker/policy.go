package walker

import (
	"cmp"
	"slices"

	"fermata/coordinator/spec"
	"fermata/experiments/walk/internal/model"
)

func (a *act) setPolicy(flags string) error {
	return a.run("cluster policy set %s %s", a.cluster, flags)
}

// schedule turns regular checkpoints on.
func (a *act) schedule() error {
	flags := a.pick("--every 1s", "--every 3s")
	if a.Settings.TierMiB > 0 {
		flags = a.pick(flags, "--every 10m") + a.pick(" --transient 300ms", " --transient 1s")
	}
	a.note(func(t *turn) { t.Ticking = append(t.Ticking, a.cluster) })
	return cmp.Or(a.setPolicy(flags), a.letRun())
}

// endSchedule turns them off after some moves. They take much time, and soon replace what other steps have left.
func (a *act) endSchedule() error {
	if !a.oneIn(6) || !slices.Contains(a.turn.Ticking, a.cluster) {
		return nil
	}
	return unexcused(a.setPolicy("--every never --transient never"))
}

func (a *act) trickle() error {
	return cmp.Or(a.setPolicy("--trickle "+a.pick("100ms", "300ms", "never")), a.letRun())
}

func (a *act) retention() error { return a.setPolicy(a.keepRule(a.cluster)) }

func (a *act) switchRecovery() error { return a.setRecovery(!a.oneIn(3)) }

func (a *act) setRecovery(auto bool) error {
	if !auto {
		return a.setPolicy("--recovery " + a.pick("never", "ask"))
	}
	return a.setPolicy("--recovery auto --attempts 20 --back-off 200ms --reset-after 1s")
}

// notePolicies tells the turn what the clusters do by themselves. A restart may bring an earlier policy back.
func (w *walker) notePolicies() {
	for _, c := range w.clusters {
		s, err := spec.Stored(c.GetName(), c.GetSpecYaml())
		if err != nil {
			continue // the model then excuses less
		}
		p := s.Policies.Checkpoint
		if p.Every != spec.Never || p.Transient != spec.Never {
			w.turn.Ticking = append(w.turn.Ticking, c.GetName())
		}
		if p.Keep.Last > 0 {
			rule := model.Rule{Cluster: c.GetName(), KeepLast: p.Keep.Last, KeepLabelled: p.Keep.Labelled}
			w.turn.Rules = append(w.turn.Rules, rule)
		}
	}
}
