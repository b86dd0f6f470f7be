package incarnate

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// hold protects the plan's checkpoint or base images from pruning. A repository that cannot
// record the hold must not keep a cluster down, so hold fails only if they are gone.
func (r *Raise) hold(ctx context.Context, plan Plan) error {
	if plan.From.Epoch != 0 {
		stable := manifest.Round{Cluster: plan.From.Cluster, Epoch: cmp.Or(plan.Base, plan.From.Epoch)}
		return r.held(r.Archive.HoldFor(ctx, stable, manifest.Round{Cluster: r.Into, Epoch: r.Epoch()}),
			"the restart has no hold on its checkpoint; do not prune the repository while it runs")
	}
	for name, img := range plan.Images {
		warning := fmt.Sprintf("the start has no hold on image %s; do not remove the image while the start runs", name)
		if err := r.held(r.Archive.HoldImage(ctx, img, r.Into, r.Epoch()), warning); err != nil {
			return err
		}
	}
	return nil
}

// held takes the result of an attempt to hold something. Without the hold, the Raise continues with a warning, and
// with eager disks and memory: lazy ones would need the packs for longer.
func (r *Raise) held(err error, warning string) error {
	if err == nil || errors.Is(err, repository.ErrNotFound) {
		return err
	}
	if r.incarnation.Disks == api.DiskLoading_DISK_LOADING_LAZY {
		return fault.WithHint(err, "lazy disks need a hold on their data; leave out --lazy-disks")
	}
	if r.incarnation.Memory == api.MemoryLoading_MEMORY_LOADING_LAZY {
		return fault.WithHint(err, "lazy memory needs a hold on its data; leave out --lazy")
	}
	r.incarnation.Disks, r.incarnation.Memory = api.DiskLoading_DISK_LOADING_EAGER, api.MemoryLoading_MEMORY_LOADING_EAGER
	r.Warn(string(r.Kind), warning, err)
	return nil
}

// letGo releases the hold of the latest attempt as soon as its guests do not need it.
func (r *Raise) letGo() {
	if r.lazy {
		r.Holds().ReleaseLazy(r.Into, r.Epoch())
	} else {
		r.Holds().Release(r.Into, r.Epoch())
	}
}
