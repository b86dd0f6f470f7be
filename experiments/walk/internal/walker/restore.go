package walker

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
)

func (a *act) rollBack() error { return a.restore("rollback", a.source(), a.pick("", a.loading())) }

func (a *act) relocate() error { return a.restore("rollback", a.source(), a.loading()+a.placement()) }

func (a *act) restart() error {
	if err := a.stop(a.cluster); err != nil {
		return err
	}
	return a.restore("restart", a.source(), a.loading()+a.pick("", a.placement()))
}

func (a *act) stepClock() error { return a.restore("rollback", a.source(), "--step-clock") }

func (a *act) dryRun() error { return a.try(a.source(), a.pick("", a.placement())) }

// try checks that the cluster could be rolled back.
func (a *act) try(source, flags string) error {
	line := fmt.Sprintf("rollback %s --dry-run --from %s %s", a.cluster, cmp.Or(source, "latest"), flags)
	_, err := a.call(command{line: line, reports: true, excuse: a.lacks(source)})
	return err
}

// restore restarts the cluster or rolls it back, to the newest checkpoint if source is empty.
func (a *act) restore(verb, source, flags string) error {
	line := fmt.Sprintf("%s %s --from %s %s", verb, a.cluster, cmp.Or(source, "latest"), flags)
	return a.restoreBy(line, source, a.cluster)
}

// restoreBy runs a command that makes clusters continue a checkpoint.
func (a *act) restoreBy(line, source string, clusters ...string) error {
	note := func(r model.Restore) {
		if source == "" {
			r.Choice = model.Latest
		}
		a.note(func(t *turn) {
			for _, r.Cluster = range clusters {
				t.Restores, t.mayFall = append(t.Restores, r), t.mayFall || !r.Done
			}
		})
	}
	rep, err := a.call(command{line: line, reports: true, excuse: a.lacks(source), failed: func(from time.Time) {
		note(model.Restore{Span: model.Span{From: from}, Source: source})
	}})
	if err != nil {
		return err
	}
	note(model.Restore{Span: rep.span, Source: cmp.Or(source, rep.CheckpointID), Done: true})
	if rep.Branches == nil {
		rep.Branches = []report{rep}
	}
	for _, r := range rep.Branches {
		a.saw("checkpoints restored", r.Level)
		for _, n := range a.rig.Nodes {
			if slices.ContainsFunc(r.NotEnded, func(why string) bool { return strings.HasPrefix(why, "node "+n.Name+":") }) {
				a.note(func(t *turn) { t.Unended = append(t.Unended, n.Name) })
			}
		}
		if r.FramesInjected > 0 {
			a.saw("checkpoints restored", "with-frames-in-flight")
		}
		for _, load := range r.Loads {
			a.saw("ways of loading", load.Way)
			// Some devices check memory when they are loaded. The guest is right only because it has got a new QEMU.
			if strings.Contains(load.Reason, "QEMU cannot load the state") {
				return model.WrongData.Found("QEMU has refused what a rollback in place has put back: %s", load.Reason)
			}
		}
	}
	return nil
}

// lacks excuses a command whose checkpoint has just been superseded. The model judges whether it might go.
func (a *act) lacks(id string) func(*excuse.Refusal) bool {
	return func(r *excuse.Refusal) bool {
		if a.inDoubt(r) {
			return true
		}
		if a.shared { // it cannot ask the coordinator
			return id != "" && r.Says(excuse.StatusNotFound, id)
		}
		return id != "" && r.Status == excuse.StatusNotFound && a.list(a.ctx) == nil &&
			!slices.ContainsFunc(a.turn.Listed, func(c model.Checkpoint) bool { return c.ID == id })
	}
}

// source chooses a checkpoint of the cluster, or leaves that to Fermata.
func (a *act) source() string { return a.pick("", a.recent(a.model.Checkpoints(a.cluster))) }

// recent chooses a checkpoint, mostly one of the newest. It returns an empty ID if there is none.
func (a *act) recent(all []model.Checkpoint) string {
	back := a.rand.IntN(plan.Pick(a.rand, 1, 3, 1000))
	if len(all) == 0 {
		return ""
	}
	return all[len(all)-1-back%len(all)].ID
}

func (a *act) stable() []model.Checkpoint {
	return slices.DeleteFunc(a.model.Checkpoints(a.cluster), func(c model.Checkpoint) bool { return c.Transient })
}

func (a *act) lazily() string {
	if slices.Contains(a.Settings.Nodes, plan.Huge) { // such a node refuses it
		return "--lazy-disks"
	}
	return "--lazy"
}

func (a *act) loading() string {
	lazy := a.lazily()
	return a.pick("", "", lazy, lazy, lazy, "--eager", "--lazy-disks")
}

func (a *act) placement() string {
	var places []string
	for _, g := range a.guests {
		places = append(places, g+"="+a.node().Name)
	}
	return " --on " + strings.Join(places, ",")
}
