package tiers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"fermata/coordinator/archive"
	"fermata/coordinator/nodeconn"
	"fermata/coordinator/rounds"
	"fermata/coordinator/store"
	"fermata/imageio/manifest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/tier"
)

// silence is how long a node may take to answer from its memory, or to repeat the progress of its work.
const silence = 15 * time.Second

// Found is a transient checkpoint of which all parts have been found.
type Found struct {
	tier.Checkpoint
	tiers   *Tiers
	cluster store.Cluster
	parts   []*found // sorted by node
	doubt   error    // why nodes that are not lost may have further copies; nil: they have none
}

type found struct {
	*api.HeldPart // its own node comes first among the holders
	image         *api.NodeImage
}

// ErrGone says that a part is on none of the nodes, or only on lost ones.
var ErrGone = errors.New("is gone")

// ErrGoneWithNodes is ErrGone if lost nodes may still have the part.
var ErrGoneWithNodes = fmt.Errorf("%w with the nodes", ErrGone)

// Locate is Find with all nodes that may have parts, unless they are lost.
func (t *Tiers) Locate(ctx context.Context, c store.Cluster, k tier.Checkpoint) (*Found, error) {
	names := c.Holders()
	for _, r := range t.Nodes.Reports() { // partners may have changed since, and restarts make further copies
		if !r.Lost && r.Node.GetTier().GetNewest()[c.Name] > 0 {
			names = append(names, r.Node.GetName())
		}
	}
	infos, err := t.Nodes.AwaitNamed(ctx, names)
	if err != nil {
		return nil, noVerdict(err)
	}
	return t.Find(ctx, c, k, slices.DeleteFunc(infos, func(n *api.NodeInfo) bool {
		return !n.GetAlive() || t.Nodes.Lost(n.GetName()) != nil
	}))
}

// noVerdict keeps an error that says nothing about a checkpoint from being taken for damage to it.
func noVerdict(err error) error {
	if fault.ClassOf(err) == fault.Corrupt {
		return fault.Wrap(fault.Unavailable, err, "")
	}
	return err
}

// Find asks nodes for the parts of a transient checkpoint.
//
// On error: ErrGone if all these nodes have answered. The class is corrupt if no other node may have the part either,
// and otherwise unavailable.
func (t *Tiers) Find(ctx context.Context, c store.Cluster, k tier.Checkpoint, ask []*api.NodeInfo) (*Found, error) {
	id := &api.TransientID{Cluster: c.Name, Epoch: k.Epoch, BegunUnixNs: k.Begun.UnixNano()}
	var mu sync.Mutex // guards parts, unasked and doubt
	parts, unasked, doubt := map[string]*found{}, c.Holders(), error(nil)
	var calls sync.WaitGroup
	for _, n := range ask {
		calls.Go(func() {
			reply, err := t.listParts(ctx, holderOf(n), id)
			mu.Lock()
			defer mu.Unlock()
			if err != nil && n.GetTier() != nil {
				doubt = errors.Join(doubt, fmt.Errorf("node %s may have a copy: %w", n.GetName(), err))
			}
			unasked = slices.DeleteFunc(unasked, func(name string) bool { return name == n.GetName() })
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
	lack := fmt.Sprintf("%d of its %d parts were not found", k.Parts-len(parts), k.Parts)
	switch {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case len(parts) == k.Parts:
	case doubt != nil:
		return nil, fault.New(fault.Unavailable, "%s; %s", lack, text.OneLine(doubt))
	case len(unasked) > 0:
		return nil, fault.New(fault.Unavailable, "it %w %s: %s", ErrGoneWithNodes, strings.Join(unasked, ", "), lack)
	default:
		return nil, fault.New(fault.Corrupt, "it %w: %s", ErrGone, lack)
	}
	byNode := func(a, b *found) int { return cmp.Compare(a.Part.GetNode(), b.Part.GetNode()) }
	sorted := slices.SortedFunc(maps.Values(parts), byNode)
	return &Found{Checkpoint: k, tiers: t, cluster: c, parts: sorted, doubt: doubt}, nil
}

// judge takes the error of work on the copies that were found. Their damage is not that of the checkpoint while a node
// may have another copy.
func (f *Found) judge(err error) error {
	if fault.ClassOf(err) == fault.Corrupt && f.doubt != nil {
		return fault.New(fault.Unavailable, "%s", text.OneLine(errors.Join(err, f.doubt)))
	}
	return err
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
