package tier

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"fermata/imageio/pack"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// fetchers is how many packs are checked or fetched at a time. Most are small, so round trips would dominate.
const fetchers = 4

// stage returns when the node holds an intact copy of a part.
//
// On error: the class is corrupt if no holder has an intact copy of some pack.
func (s *Store) stage(ctx context.Context, held *api.HeldPart, meter *storage.Meter) error {
	p, err := checkPart(held.GetPart())
	if err != nil {
		return err
	}
	end, err := s.use(p.key.Chain)
	if err != nil {
		return err
	}
	defer end()
	to := s.packFS(p.key.Chain, false)
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(fetchers)
	for i, id := range p.packs {
		meter.Grow(p.Packs[i].GetSizeBytes())
		g.Go(func() error {
			defer meter.Object()(int64(p.Packs[i].GetSizeBytes()))
			return s.stagePack(ctx, to, id, p.Packs[i], held.GetHolders())
		})
	}
	if err := g.Wait(); err != nil {
		return fmt.Errorf("part of node %s: %w", p.key.Node, err)
	}
	s.mu.Lock()
	known := proto.Equal(s.parts[p.key], p.TierPart)
	s.mu.Unlock()
	if known { // a tier that is full must still be read and drained
		return nil
	}
	return s.add(p)
}

func (s *Store) stagePack(
	ctx context.Context, to *packFS, id pack.ID, want *api.TierPack, from []*api.TierHolder,
) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	err := s.check(id, want)
	if err == nil {
		return nil
	}
	if isLoss(err) && s.has(id) {
		s.cfg.Log.Warn("a pack in the tier is damaged", "cluster", to.chain.Cluster, "pack", id)
		s.discard(id)
	}
	errs := []error{fmt.Errorf("node %s: %w", s.cfg.Node, err)}
	for _, h := range from {
		if h.GetNode() == s.cfg.Node {
			continue
		}
		err := to.receive(id, func(w io.Writer) error { return s.fetch(ctx, peer{h.GetNode(), h.GetAddress()}, want, w) })
		if err == nil || fault.ClassOf(err) == fault.NoSpace {
			return err
		}
		errs = append(errs, fmt.Errorf("node %s: %w", h.GetNode(), err))
	}
	class := fault.Corrupt
	if slices.ContainsFunc(errs, func(err error) bool { return !isLoss(err) }) {
		class = fault.Unavailable
	}
	return fault.New(class, "%s: %s", pack.Name(id), text.OneLine(errors.Join(errs...)))
}

// isLoss reports whether an error proves that a node has no intact copy of a pack.
func isLoss(err error) bool {
	return errors.Is(err, errDamaged) || fault.ClassOf(err) == fault.NotFound
}

// fetch writes another node's copy of a pack to w, and checks it.
func (s *Store) fetch(ctx context.Context, from peer, want *api.TierPack, w io.Writer) error {
	return s.peers.call(ctx, from, func(ctx context.Context, c api.PartnerClient, alive func()) error {
		stream, err := c.FetchPack(ctx, want)
		if err != nil {
			return err
		}
		sum, got := newChecksum(), &api.TierPack{}
		for got.SizeBytes <= want.GetSizeBytes() {
			chunk, err := stream.Recv()
			if err == io.EOF {
				break
			}
			if err == nil {
				_, err = io.MultiWriter(w, sum).Write(chunk.GetData())
			}
			if err != nil {
				return err
			}
			got.SizeBytes += uint64(len(chunk.GetData()))
			alive()
		}
		if got.Crc32C = sum.Sum32(); !samePack(got, want) {
			return errDamaged
		}
		return nil
	})
}
