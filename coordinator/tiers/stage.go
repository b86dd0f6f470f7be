package tiers

import (
	"context"
	"errors"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"fermata/coordinator/deploy"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// stepFetch is the step of a restart in which nodes fetch parts.
const stepFetch = "fetch"

// FetchError says that nodes could not fetch parts which may be intact. Other nodes may succeed.
type FetchError struct {
	Nodes []string
	cause error
}

func (e *FetchError) Error() string { return e.cause.Error() }

func (e *FetchError) Unwrap() error { return e.cause }

// Stage has each node of a restart fetch the parts with its guests, and sets the packs that it may read. base is the
// manifest on which the checkpoint builds.
//
// On error: the class is corrupt if a part has no intact copy. Otherwise it is a *FetchError.
func (f *Found) Stage(
	ctx context.Context, plan []deploy.Part, base *manifest.Manifest, progress func(*api.Event),
) error {
	partOf := map[string]*found{} // by guest
	for _, p := range f.parts {
		for _, g := range p.image.GetGuests() {
			partOf[g.GetGuest()] = p
		}
	}
	f.shareStable(plan, base)
	var calls sync.WaitGroup
	errs := make([]error, len(plan))
	for i := range plan {
		req, packs := &api.StagePartsRequest{}, plan[i].Packs
		for _, guest := range plan[i].Guests {
			if p := partOf[guest.GetName()]; !slices.Contains(req.Parts, p.HeldPart) {
				req.Parts, packs = append(req.Parts, p.HeldPart), append(packs, p.image.GetPacks()...)
			}
		}
		slices.Sort(packs)
		plan[i].Packs = slices.Compact(packs)
		node := &api.TierHolder{Node: plan[i].Node.Name, Address: plan[i].Node.Address}
		calls.Go(func() { errs[i] = f.stageOn(ctx, node, req, progress) })
	}
	calls.Wait()
	failure := &FetchError{cause: errors.Join(errs...)}
	for i, err := range errs {
		if fault.ClassOf(err) == fault.Corrupt {
			return err
		} else if err != nil {
			failure.Nodes = append(failure.Nodes, plan[i].Node.Name)
		}
	}
	if failure.cause == nil {
		return nil
	}
	if fault.ClassOf(failure) != fault.NoSpace { // whatever a node says, no guest has changed, and the request is valid
		return fault.Wrap(fault.Unavailable, failure, "")
	}
	return failure
}

// Verify has each part read by a node that holds it already.
//
// On error: the class is corrupt if a part has no intact copy.
func (f *Found) Verify(ctx context.Context, progress func(*api.Event)) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, p := range f.parts {
		req := &api.StagePartsRequest{Parts: []*api.HeldPart{p.HeldPart}}
		g.Go(func() error { return f.stageOn(ctx, p.Holders[0], req, progress) })
	}
	return g.Wait()
}

func (f *Found) stageOn(
	ctx context.Context, node *api.TierHolder, req *api.StagePartsRequest, progress func(*api.Event),
) error {
	stage := func(ctx context.Context, c api.TierClient) (updates, error) { return c.StageParts(ctx, req) }
	_, err := f.tiers.follow(ctx, node, stepFetch, progress, stage)
	return f.judge(err)
}

// shareStable tells each part the packs of the repository for its guests. They are all in the base, which also has
// their base images.
func (f *Found) shareStable(plan []deploy.Part, base *manifest.Manifest) {
	all := &manifest.Manifest{Cluster: base.Cluster, Epoch: base.Epoch, Packs: slices.Clone(base.Packs)}
	for _, p := range f.parts {
		all.Packs = append(all.Packs, p.image.GetPacks()...) // because the guides name them
	}
	slices.Sort(all.Packs)
	all.Packs = slices.Compact(all.Packs)
	deploy.SharePacks(plan, all)
	for i := range plan {
		plan[i].Packs = slices.DeleteFunc(slices.Clone(plan[i].Packs), func(name string) bool {
			id, _ := pack.ParseID(name) // the node checks it
			return id.Transient()
		})
	}
}
