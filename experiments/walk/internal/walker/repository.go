package walker

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
)

// withStable runs a command on a stable checkpoint.
func (a *act) withStable(id, line string) error {
	if id == "" {
		return errSkipped
	}
	lacks := a.lacks(id)
	_, err := a.call(command{line: line + " " + id, excuse: func(r *excuse.Refusal) bool {
		return keepsBase(r) || lacks(r)
	}})
	return err
}

func (a *act) deleteCheckpoint() error { return a.delete(a.recent(a.stable())) }

func (a *act) delete(id string) error {
	a.note(func(t *turn) { t.Deleted = append(t.Deleted, id) })
	err := a.withStable(id, "checkpoints delete")
	if r, refused := errors.AsType[*excuse.Refusal](err); refused && keepsBase(r) {
		a.note(func(t *turn) {
			if i := slices.Index(t.Deleted, id); i >= 0 {
				t.Deleted = slices.Delete(t.Deleted, i, i+1)
			}
		})
	}
	return err
}

func keepsBase(r *excuse.Refusal) bool {
	return r.Status == excuse.StatusBusy && strings.Contains(r.Said, "transient checkpoints build on")
}

// keepRule chooses a rule for a cluster, or for all, and returns its flags.
func (a *act) keepRule(cluster string) string {
	rule := model.Rule{Cluster: cluster, KeepLast: plan.Pick(a.rand, 1, 1, 1, 1, 1, 2, 4), KeepLabelled: a.oneIn(2)}
	a.note(func(t *turn) { t.Rules = append(t.Rules, rule) })
	return fmt.Sprintf("--keep-last %d --keep-labelled=%t", rule.KeepLast, rule.KeepLabelled)
}

func (a *act) prune() error {
	if a.oneIn(12) {
		return a.run("repo prune --keep-last 1 --dry-run")
	}
	return a.run("repo prune %s", a.keepRule(""))
}

func (a *act) compact() error { return a.run("repo prune --compact-below 0.99") }

// renew replaces nearly all files of the repository, as before a purge.
func (a *act) renew() error { return a.run("repo renew --purge-age 1s") }

// exportAndImport mostly deletes the checkpoint in between. It must come back as the same instant.
func (a *act) exportAndImport() error {
	id, file := a.recent(a.stable()), a.rig.Path(a.newName("export"))
	defer os.Remove(file)
	if err := a.withStable(id, "checkpoints export -f "+file+a.sources.MovedBases()); err != nil {
		return err
	}
	if !a.oneIn(4) {
		if err := unexcused(a.delete(id)); err != nil {
			return err
		}
	}
	err := a.run("checkpoints import -f %s", file)
	if err == nil && !a.shared {
		a.noteImport(id)
	}
	return err
}

// noteImport notes that a checkpoint must exist again.
func (a *act) noteImport(id string) {
	a.note(func(t *turn) { t.Deleted = slices.DeleteFunc(t.Deleted, func(d string) bool { return d == id }) })
}

func (a *act) verify() error {
	if a.oneIn(2) {
		return a.run("repo check %s", a.pick("", "--read-data"))
	}
	return a.withStable(a.recent(a.stable()), "checkpoints verify")
}
