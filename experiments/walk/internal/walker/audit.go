package walker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
)

// spareFiles is how many more descriptors a daemon may have at the end, for connections and caches.
const spareFiles = 24

func (w *walker) stableCheckpoints() (ids []string) {
	for _, cluster := range w.clusters {
		for _, c := range w.model.Checkpoints(cluster.GetName()) {
			if !c.Transient {
				ids = append(ids, c.ID)
			}
		}
	}
	return ids
}

// audit checks that the newest checkpoints of each cluster would restart.
func (w *walker) audit(ctx context.Context, r *rand.Rand, newest int) error {
	for _, cluster := range w.clusters {
		all := w.model.Checkpoints(cluster.GetName())
		for _, c := range all[max(len(all)-newest, 0):] {
			if err := unexcused(w.alone(ctx, c.Cluster).try(c.ID, "")); err != nil {
				return err
			}
		}
	}
	return w.rest(ctx, r)
}

// awaitScheduled checks that automatic checkpoints still reach the repository.
func (a *act) awaitScheduled() error {
	begun := time.Now()
	if err := a.setPolicy("--every 1s"); err != nil {
		return unexcused(err)
	}
	isNew := func(c model.Checkpoint) bool {
		return c.Cluster == a.cluster && !c.Transient && c.Cut.From.After(begun)
	}
	return a.await(a.ctx, model.Stuck, func() error {
		if err := a.list(a.ctx); err != nil || slices.ContainsFunc(a.turn.Listed, isNew) {
			return err
		}
		return errors.New("the schedule adds no stable checkpoint")
	})
}

// openFiles returns the number of descriptors of each host's daemon.
func (w *walker) openFiles() (counts []int) {
	for _, h := range w.rig.Hosts() {
		counts = append(counts, len(h.OpenFiles()))
	}
	return counts
}

// windUp checks all guests and the repository in full, deletes the clusters, and checks that they leave nothing.
func (w *walker) windUp(ctx context.Context, openFiles []int) error {
	w.log("END")
	a := w.alone(ctx, original)
	if err := a.awaitScheduled(); err != nil {
		return err
	}
	for _, c := range slices.Clone(w.campaigns) {
		if err := unexcused(a.clean(c)); err != nil {
			return err
		}
	}
	if err := w.seekSecret(); err != nil {
		return err
	}
	w.readsAll = true
	if err := w.audit(ctx, a.rand, 4); err != nil {
		return err
	}
	for _, c := range w.clusters {
		if err := unexcused(a.remove(c.GetName())); err != nil {
			return err
		}
	}
	if err := cmp.Or(unexcused(a.run("repo check --read-data")), w.collect(ctx)); err != nil {
		return err
	}
	if err := w.model.Judge(w.turn.Turn); err != nil {
		return err
	}
	return w.await(ctx, model.Leak, func() error {
		for i, h := range w.rig.Hosts() {
			if pids := h.Processes(rig.QEMU, rig.Gateway, rig.Sentry); len(pids) > 0 {
				return fmt.Errorf("%s still has %d processes of guests", h.Name, len(pids))
			}
			ofBranches := h.FilesOf(branchPrefix, rig.State)
			if files := slices.Concat(h.Files(rig.Memory), h.Files(rig.Tier), ofBranches); len(files) > 0 {
				return fmt.Errorf("%s still has %v", h.Name, files)
			}
			if groups := h.Cgroups(); len(groups) > 0 {
				return fmt.Errorf("%s still has the control groups %v", h.Name, groups)
			}
			if files := h.OpenFiles(); len(files) > openFiles[i]+spareFiles {
				return fmt.Errorf("the daemon of %s began with %d open files, and has %v", h.Name, openFiles[i], files)
			}
		}
		return nil
	})
}
