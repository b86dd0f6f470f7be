package operation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/coordinator/assign"
	"fermata/coordinator/deploy"
	"fermata/coordinator/incarnate"
	"fermata/coordinator/inventory"
	"fermata/coordinator/record"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/imageio/manifest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// source is the plan for a checkpoint that looks intact, with what a report says about it.
type source struct {
	incarnate.Plan
	spec  *spec.Spec
	disks map[string][]*api.DiskReport // by guest
	taken time.Time
}

// inspect reads the metadata of a checkpoint and plans the restart. It changes neither guests nor records.
func (r *restart) inspect(ctx context.Context, from manifest.Round) (*source, error) {
	if k, transient := r.search.transient[from.Epoch]; transient {
		return r.inspectTransient(ctx, from, k)
	}
	m, err := r.readManifest(ctx, from)
	if err != nil {
		return nil, err
	}
	return r.planFor(ctx, from, m)
}

// readManifest returns the manifest of a stable checkpoint that looks intact.
func (r *restart) readManifest(ctx context.Context, from manifest.Round) (*manifest.Manifest, error) {
	read := r.Archive.Intact
	eager := func(v *inventory.Node) bool { return !v.Place().LoadsLazily }
	if r.up.MayBeLazy() && !r.up.ReadData && !slices.ContainsFunc(r.up.Seen.Usable(), eager) {
		read = r.Archive.Unsuspected // the nodes open the packs that they need
	}
	return read(ctx, from.Cluster, from.Epoch)
}

// planFor plans the restart from a manifest. The nodes in without get no guests.
func (r *restart) planFor(
	ctx context.Context, from manifest.Round, m *manifest.Manifest, without ...string,
) (*source, error) {
	s, err := spec.Decode("specification of "+from.String(), m.Spec)
	if err != nil {
		return nil, fault.Wrap(fault.Corrupt, err, "")
	}
	canonical := m.Spec
	if from.Cluster == r.cluster {
		err = r.reconcile(ctx, s)
	} else if s, err = s.Branch(r.cluster); err == nil {
		canonical, err = s.Encode()
	}
	if err != nil {
		return nil, err
	}
	if err := r.checkClocks(s); err != nil {
		return nil, err
	}
	job, err := r.tenant(ctx)
	if err != nil {
		return nil, err
	}
	images := make(map[string]*api.GuestImage, len(m.Guests))
	for _, g := range m.Guests {
		images[g.Name] = record.Image(g)
		images[g.Name].Checkpoint = from.String()
	}
	assign.FollowImages(s, images)
	plan := incarnate.Plan{Spec: canonical, From: from, Oldest: r.search.oldest}
	vendors := assign.Vendors{Saved: assign.SavedVendors(images), Any: r.up.AnyVendor}
	if plan.Layout, err = r.place(s, assign.Wishes{Job: job, Without: without, Vendors: vendors}); err != nil {
		return nil, err
	}
	for i := range plan.Parts {
		for _, g := range plan.Parts[i].Guests {
			image := images[g.GetName()]
			if image == nil {
				return nil, fault.New(fault.Corrupt, "checkpoint %s has no image of guest %s", from, g.GetName())
			}
			if err := record.RestoreBases(g, image); err != nil {
				return nil, fmt.Errorf("checkpoint %s: %w", from, err)
			}
			plan.Parts[i].Images = append(plan.Parts[i].Images, image)
		}
	}
	deploy.SharePacks(plan.Parts, m)
	return &source{spec: s, Plan: plan, disks: record.Disks(m), taken: time.Unix(0, m.CreatedUnixNS)}, nil
}

// place places the guests. A rollback without wishes leaves them where they run, if it can, so that they keep their
// QEMUs. It does so even if a node has refused them, and then fails, unless they have been ended already. limits hold
// in either case.
func (r *restart) place(s *spec.Spec, limits assign.Wishes) (assign.Layout, error) {
	wishes, here := limits, limits
	wishes.On, wishes.Nodes, wishes.Refused = r.req.GetOn(), r.req.GetNodes(), r.refused
	ended := len(r.refused) > 0 && r.up.Phase() == incarnate.Touched
	if r.stays && !ended && r.up.MayBeLazy() && len(wishes.On) == 0 && len(wishes.Nodes) == 0 {
		here.On = map[string]string{}
		for _, v := range r.up.Seen {
			for _, g := range (inventory.Nodes{v}).Guests(r.cluster) {
				if (g.GetState() == api.GuestState_GUEST_STATE_RUNNING || g.GetHeld()) && v.Place().LoadsLazily {
					here.On[g.GetName()] = v.Info.GetName()
				}
			}
		}
		if len(here.On) == len(s.Guests) {
			if layout, err := assign.Guests(s, r.up.Seen, here); err == nil {
				return layout, nil
			}
		}
	}
	return assign.Guests(s, r.up.Seen, wishes)
}

// checkClocks refuses to step the clocks of guests without a guest agent.
func (r *restart) checkClocks(s *spec.Spec) error {
	if !r.req.GetStepClock() {
		return nil
	}
	var mute []string
	for _, g := range s.Guests {
		if !g.GuestAgent {
			mute = append(mute, g.Name)
		}
	}
	if len(mute) == 0 {
		return nil
	}
	return fault.New(fault.Invalid, "stepping clocks needs QEMU's guest agent, which was not configured "+
		"(guest_agent: true) for %s when the checkpoint was taken; without it, let chrony (makestep 1 -1) or "+
		"phc2sys correct the clock in the guest", strings.Join(mute, ", "))
}

// reconcile compares the machines in the checkpoint with those in the cluster's current
// specification, if the cluster exists, and gives then its current policies.
func (r *restart) reconcile(ctx context.Context, then *spec.Spec) error {
	c, err := r.Store.Cluster(ctx, r.cluster)
	switch {
	case errors.Is(err, store.ErrNotFound):
		return nil
	case err != nil:
		return err
	}
	now, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return err
	}
	then.Policies.Inherit(now.Policies)
	return spec.SameMachines(now, then)
}
