package tiers

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"fermata/coordinator/archive"
	"fermata/coordinator/deploy"
	"fermata/coordinator/nodeconn"
	"fermata/coordinator/rounds"
	"fermata/coordinator/store"
	"fermata/imageio/manifest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/tier"
)

// silence is how long a node may take to answer from its memory, or to repeat the progress of its work.
const silence = 15 * time.Second

// stepFetch is the step of a restart in which nodes fetch parts.
const stepFetch = "fetch"

// Found is a transient checkpoint of which all parts have been found.
type Found struct {
	tier.Checkpoint
	tiers   *Tiers
	cluster store.Cluster
	parts   []*found // sorted by node
}

type found struct {
	*api.HeldPart // its own node comes first among the holders
	image         *api.NodeImage
}

// Find asks nodes for the parts of a transient checkpoint.
//
// On error: the class is corrupt if a part is gone, and unavailable if a node that may have it does not answer.
func (t *Tiers) Find(ctx context.Context, c store.Cluster, k tier.Checkpoint, ask []*api.NodeInfo) (*Found, error) {
	id := &api.TransientID{Cluster: c.Name, Epoch: k.Epoch, BegunUnixNs: k.Begun.UnixNano()}
	var mu sync.Mutex // guards parts and silent
	parts, silent := map[string]*found{}, c.Holders()
	var calls sync.WaitGroup
	for _, n := range ask {
		calls.Go(func() {
			reply, err := t.listParts(ctx, holderOf(n), id)
			if err != nil {
				t.Logger.Info("a node does not list its parts", "node", n.GetName(), "error", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			silent = slices.DeleteFunc(silent, func(name string) bool { return name == n.GetName() })
			for _, listed := range reply.GetParts() {
				of := listed.GetPart().GetNode()
				if parts[of] == nil {
					parts[of] = &found{&api.HeldPart{Part: listed.GetPart()}, listed.GetImage()}
				}
				if parts[of].Holders = append(parts[of].Holders, holderOf(n)); of == n.GetName() {
					slices.Reverse(parts[of].Holders)
				}
			}
		})
	}
	calls.Wait()
	lost := fmt.Sprintf("no node has %d of its %d parts", k.Parts-len(parts), k.Parts)
	switch {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case len(parts) == k.Parts:
	case len(silent) > 0:
		return nil, fault.New(fault.Unavailable, "%s; no answer from %s", lost, strings.Join(silent, ", "))
	default:
		return nil, fault.New(fault.Corrupt, "%s", lost)
	}
	byNode := func(a, b *found) int { return cmp.Compare(a.Part.GetNode(), b.Part.GetNode()) }
	return &Found{Checkpoint: k, tiers: t, cluster: c, parts: slices.SortedFunc(maps.Values(parts), byNode)}, nil
}

func (t *Tiers) listParts(ctx context.Context, h *api.TierHolder, id *api.TransientID) (*api.ListPartsReply, error) {
	client, err := t.client(h)
	if err != nil {
		return nil, err
	}
	return nodeconn.Once(ctx, silence, func(ctx context.Context) (*api.ListPartsReply, error) {
		return client.ListParts(ctx, id)
	})
}

func (f *Found) evidence(images []*api.NodeImage) rounds.Evidence {
	return rounds.Evidence{Images: images, Resumed: f.Begun.Add(f.Resumed)}
}

// Manifest returns a manifest that names the packs in the tiers.
func (f *Found) Manifest() (*manifest.Manifest, error) {
	taken, err := f.tiers.taken(f.cluster, f.Checkpoint)
	if err != nil {
		return nil, err
	}
	images := make([]*api.NodeImage, len(f.parts))
	for i, p := range f.parts {
		images[i] = p.image
	}
	m, err := archive.Compose(taken, f.evidence(images), 0)
	return m, fault.Wrap(fault.Corrupt, err, "")
}

// Stage has each node of a restart fetch the parts with its guests, and sets the packs that it may read. base is the
// manifest on which the checkpoint builds.
func (f *Found) Stage(
	ctx context.Context, plan []deploy.Part, base *manifest.Manifest, progress func(*api.Event),
) error {
	partOf := map[string]*found{} // by guest
	for _, p := range f.parts {
		for _, g := range p.image.GetGuests() {
			partOf[g.GetGuest()] = p
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	for i := range plan {
		req, packs := &api.StagePartsRequest{}, slices.Clone(base.Packs)
		for _, guest := range plan[i].Guests {
			if p := partOf[guest.GetName()]; !slices.Contains(req.Parts, p.HeldPart) {
				req.Parts, packs = append(req.Parts, p.HeldPart), append(packs, p.image.GetPacks()...)
			}
		}
		slices.Sort(packs)
		plan[i].Packs = slices.Compact(packs)
		node := &api.TierHolder{Node: plan[i].Node.Name, Address: plan[i].Node.Address}
		g.Go(func() error {
			stage := func(ctx context.Context, c api.TierClient) (updates, error) { return c.StageParts(ctx, req) }
			_, err := f.tiers.follow(ctx, node, stepFetch, progress, stage)
			return err
		})
	}
	return g.Wait()
}

type updates = grpc.ServerStreamingClient[api.PersistRoundUpdate]

// follow has a node do long work, and returns its result.
func (t *Tiers) follow(
	ctx context.Context, h *api.TierHolder, step string, progress func(*api.Event),
	call func(context.Context, api.TierClient) (updates, error),
) (image *api.NodeImage, err error) {
	client, err := t.client(h)
	if err == nil {
		open := func(ctx context.Context) (updates, error) { return call(ctx, client) }
		err = nodeconn.Follow(ctx, silence, open, func(u *api.PersistRoundUpdate) {
			if image = u.GetImage(); u.GetTotalBytes() > 0 {
				progress(&api.Event{Step: step, Node: h.GetNode(), DoneBytes: u.GetDoneBytes(), TotalBytes: u.GetTotalBytes()})
			}
		})
	}
	if err != nil {
		return nil, fmt.Errorf("node %s: %s: %w", h.GetNode(), step, err)
	}
	return image, nil
}
