package tier

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	rules "fermata/protocol/tier"
)

// Source adds the parts of one cluster's guests on this node.
//
// Concurrency: owned by the worker of the cluster.
type Source struct {
	store *Store
	chain rules.Chain

	repo       *repository.Repository // of the present generation; nil before the first round
	files      *packFS                // of repo
	generation uint64                 // epoch of the drain with which that has begun

	partner peer
	sent    map[pack.ID]bool // packs that partner is believed to have
	ahead   *ahead           // nil unless SendAhead is in effect
}

// Source returns the source for an incarnation of a cluster.
func (s *Store) Source(cluster string) *Source {
	return &Source{store: s, chain: rules.Chain{Cluster: cluster, Node: s.cfg.Node}}
}

// Begin begins a transient round, and returns the Repository for its Writer. No pack of the cluster's earlier rounds
// disappears until end is called.
//
// A drain begins a new generation, whose leaves use no packs of the one before. Otherwise the pages that stay the same
// in a leaf that keeps changing would hold on to their old packs for ever.
func (src *Source) Begin(stable *repository.Repository, t round.Transient) (
	_ *repository.Repository, end func(), err error,
) {
	s := src.store
	if s.cfg.Bytes == 0 {
		return nil, nil, fault.New(fault.Mismatch, "node %s has no tier", s.cfg.Node)
	}
	s.Trim(src.chain.Cluster, keepOf(t))
	if end, err = s.use(src.chain); err != nil {
		return nil, nil, err
	}
	if generation := max(t.Base, t.Draining); src.repo == nil || generation > src.generation {
		src.files = s.packFS(src.chain, true)
		src.repo, src.generation = stable.OnTier(src.files), generation
	}
	return src.repo, end, nil
}

func keepOf(t round.Transient) rules.Keep { return rules.Keep{From: t.KeepFrom, Draining: t.Draining} }

// ForgetGone keeps the round that has begun from relying on packs that are gone.
func (src *Source) ForgetGone() { src.repo.ForgetTransient(src.store.has) }

// Replicate makes a part of the image that the round has stored, and returns when the partner has it, too. It adds
// the state of both tiers to the image.
func (src *Source) Replicate(ctx context.Context, epoch uint64, t round.Transient, image *api.NodeImage) error {
	p, err := src.partOf(epoch, t, image)
	if err == nil {
		err = src.store.add(p)
	}
	if err != nil {
		return fmt.Errorf("store the part: %w", err)
	}
	if err := failpoint.Inject(ctx, failpoint.AgentBeforeReplicate); err != nil {
		return err
	}
	src.choosePartner(t)
	todo := slices.DeleteFunc(slices.Clone(p.packs), func(id pack.ID) bool { return src.sent[id] })
	reply, err := src.sendFirst(ctx, p, keepOf(t), todo)
	if err == nil && len(reply.GetMissing()) > 0 { // it has lost packs that it had, and has not kept the new ones
		todo = slices.DeleteFunc(slices.Clone(p.packs), func(id pack.ID) bool {
			return src.sent[id] &&
				!slices.ContainsFunc(reply.GetMissing(), func(raw []byte) bool { return slices.Equal(raw, id[:]) })
		})
		reply, err = src.send(ctx, p, keepOf(t), todo)
	}
	if err == nil && len(reply.GetMissing()) > 0 {
		err = fault.New(fault.Corrupt, "a pack in the tier of node %s is damaged", src.chain.Node)
	}
	if err != nil {
		return fmt.Errorf("send the part to partner %s: %w", t.Partner, err)
	}
	src.sent = make(map[pack.ID]bool, len(p.packs))
	for _, id := range p.packs {
		src.sent[id] = true
	}
	image.Crowded = reply.GetCrowded() || src.store.crowded() || len(p.packs) > rules.ManyPacks
	return nil
}

func (src *Source) choosePartner(t round.Transient) {
	if to := (peer{t.Partner, t.Address}); to != src.partner {
		src.partner, src.sent = to, nil
	}
}

// sendFirst is send, but completes the work of SendAhead if it can.
func (src *Source) sendFirst(
	ctx context.Context, p part, keep rules.Keep, packs []pack.ID,
) (*api.KeepPartReply, error) {
	if src.ahead != nil && !src.ahead.hasEnded() {
		// Any other failure may be that of a partner which has been replaced, or does not know StreamPart.
		if reply, err := src.ahead.complete(p, packs); err == nil || errors.Is(err, errSilent) {
			return reply, err
		}
	}
	reply, err := src.send(ctx, p, keep, packs)
	if class := fault.ClassOf(err); (class == fault.Unavailable || class == fault.Unknown) && !errors.Is(err, errSilent) {
		return src.send(ctx, p, keep, packs) // the connection may have led to an earlier agent
	}
	return reply, err
}

// emptyPart returns the part of a round without its packs and its image.
func (src *Source) emptyPart(epoch uint64, t round.Transient) *api.TierPart {
	return &api.TierPart{
		Id: &api.TransientID{Cluster: src.chain.Cluster, Epoch: epoch, BegunUnixNs: t.BegunUnixNS}, Node: src.chain.Node,
	}
}

func (src *Source) partOf(epoch uint64, t round.Transient, image *api.NodeImage) (part, error) {
	ids, err := packstore.ParseIDs(image.GetPacks())
	if err != nil {
		return part{}, err
	}
	ids = slices.DeleteFunc(ids, func(id pack.ID) bool { return !id.Transient() })
	p := src.emptyPart(epoch, t)
	src.store.mu.Lock()
	for _, id := range ids {
		p.Packs = append(p.Packs, src.store.packs[id])
		image.TierBytes += src.store.packs[id].GetSizeBytes()
	}
	src.store.mu.Unlock()
	if i := slices.Index(p.Packs, nil); i >= 0 {
		return part{}, fault.New(fault.Corrupt, "%s is no longer in the tier", pack.Name(ids[i]))
	}
	data, err := proto.Marshal(image)
	if err == nil {
		p.Image, err = src.repo.Seal(about(p), data)
	}
	if err != nil {
		return part{}, err
	}
	return checkPart(p)
}

// send sends a part and some of its packs to the partner.
func (src *Source) send(
	ctx context.Context, p part, keep rules.Keep, packs []pack.ID,
) (reply *api.KeepPartReply, err error) {
	err = src.store.peers.call(ctx, src.partner, func(ctx context.Context, c api.PartnerClient, alive func()) error {
		stream, err := c.KeepPart(ctx, callOption())
		if err != nil {
			return err
		}
		out := sender{src.store, stream, alive}
		err = stream.Send(&api.KeepPartRequest{Part: p.TierPart, Keep: api.TierKeepOf(p.key.Cluster, keep)})
		if err == nil {
			err = out.packs(packs)
		}
		reply, err = out.answer(err)
		return err
	})
	return reply, err
}
