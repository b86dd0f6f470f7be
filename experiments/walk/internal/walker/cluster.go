package walker

import (
	"fmt"
	"slices"
	"time"

	"fermata/experiments/walk/internal/model"
)

func (a *act) stop(cluster string) error {
	a.note(func(t *turn) { t.mayFall = true })
	return a.run("cluster stop %s", cluster)
}

func (a *act) start() error {
	if err := a.sources.Refill(); err != nil {
		return err
	}
	rep, err := a.call(command{line: "cluster start " + a.cluster, excuse: a.inDoubt, failed: func(from time.Time) {
		a.noteBoot(model.Span{From: from}, a.guests...)
	}})
	if err == nil {
		a.noteBoot(rep.span, a.guests...)
	}
	return err
}

// noteBoot notes that guests have booted, or may boot if the span has no end.
func (a *act) noteBoot(s model.Span, guests ...string) {
	a.note(func(t *turn) {
		for _, g := range guests {
			t.Boots = append(t.Boots, model.Boot{Span: s, Cluster: a.cluster, Guest: g, Done: !s.To.IsZero()})
		}
	})
}

func (a *act) boot() error {
	if err := a.stop(a.cluster); err != nil {
		return err
	}
	return a.start()
}

// deleteCluster leaves the repository alone to bring the original back.
func (a *act) deleteCluster() error { return a.remove(a.cluster) }

// remove stops and deletes a cluster. It sometimes insists if Fermata refuses to give up undrained work.
func (a *act) remove(cluster string) error {
	if err := a.stop(cluster); err != nil {
		return err
	}
	_, err := a.call(command{line: "cluster delete " + cluster, excuse: a.alone(a.ctx, cluster).inDoubt})
	if err != nil && unexcused(err) == nil && (!a.shared || a.oneIn(2)) {
		a.note(func(t *turn) { t.Forced = append(t.Forced, cluster) })
		return a.run("cluster delete %s --force", cluster)
	}
	return err
}

// down sometimes takes the checkpoints, too, whose data the branches must keep.
func (a *act) down() error {
	line, purges := "down "+a.cluster, a.oneIn(3)
	if purges {
		line += " --delete-checkpoints"
	}
	if a.oneIn(6) {
		return a.run("%s --dry-run", line)
	}
	a.note(func(t *turn) {
		if t.mayFall = true; purges {
			t.Purged, t.Forced = append(t.Purged, a.cluster), append(t.Forced, a.cluster)
		}
	})
	rep, err := a.call(command{line: line, reports: true, excuse: a.inDoubt})
	if err != nil || a.shared {
		return err
	}
	if purges && len(rep.Kept) > 0 {
		return model.FailedStep.Found("fermata %s has kept %v", line, rep.Kept)
	}
	again, err := a.call(command{line: line, reports: true})
	// A pass of the rules for keeping checkpoints may still be under way. The model judges what it deletes.
	isNew := func(id string) bool { return !slices.Contains(rep.Kept, id) }
	if err == nil && (again.Existed || slices.ContainsFunc(again.Kept, isNew)) {
		return model.FailedStep.Found("fermata %s has kept %v, and then finds %+v", line, rep.Kept, again)
	}
	return err
}

// reboot has to force it, unless the guests have logins. A shutdown must not meet a fault or a checkpoint: a guest that
// continues it later would answer, and then boot at a time that the model cannot know.
func (a *act) reboot() error {
	victim := a.pick(a.guests...)
	if a.Settings.Container && !a.shared && !slices.Contains(a.turn.Ticking, a.cluster) && !a.oneIn(3) {
		return a.shutDownAndBoot(victim)
	}
	return a.rebootWith(victim, "--force")
}

// rebootWith reboots a guest. A reboot that the command reports must have happened.
func (a *act) rebootWith(victim, flags string) error {
	a.note(func(t *turn) { t.Lossy = true })
	rep, err := a.call(command{
		line:   fmt.Sprintf("reboot %s/%s %s", a.cluster, victim, flags),
		failed: func(from time.Time) { a.noteBoot(model.Span{From: from}, victim) },
	})
	if err == nil {
		a.noteBoot(rep.span, victim)
	}
	return err
}

// branch replaces all branches by new ones, so that their number stays small.
func (a *act) branch() error {
	source := a.recent(a.stable())
	if source == "" {
		return errSkipped
	}
	if err := a.removeBranches(); err != nil {
		return err
	}
	name := a.newName(branchPrefix)
	line := fmt.Sprintf("branch %s --as %s %s%s", source, name, a.loading(), a.pick("", a.placement()))
	if a.oneIn(4) {
		return a.restoreBy(line+" --count 2", source, name+"-1", name+"-2")
	}
	return a.restoreBy(line, source, name)
}

func (a *act) removeBranches() error {
	for _, c := range a.clusters {
		if c.GetName() != original {
			if err := a.remove(c.GetName()); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *walker) newName(prefix string) (name string) {
	w.note(func(*turn) { w.named++; name = fmt.Sprint(prefix, w.named) })
	return name
}
