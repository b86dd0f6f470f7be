package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"fermata/experiments/internal/callcount"
	"fermata/imageio/index"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/imageio/repository"
	"fermata/imageio/tree"
)

const (
	cluster = "c"
	// pages and the nodes of their tree fill 256 packs.
	pages = 254
	// indexPacks is how many full packs the default index of a node with 256 GiB knows.
	indexPacks = 10485
	// leavesInPack is how much of an image a full pack holds.
	leavesInPack = 32
)

// site is a repository with the checkpoints of one cluster.
type site struct {
	calls  *callcount.FS
	cfg    repository.Config
	leader *repository.Repository
	image  []byte

	last      *manifest.Manifest
	others    manifest.Manifest // what the nodes that are not real add to each checkpoint
	witnesses []string          // of those
}

func count(ctx context.Context, dir string, nodes int) (r row, err error) {
	s := &site{image: make([]byte, pages*object.PageBytes)}
	s.calls, r.Nodes = callcount.New(), nodes
	s.cfg = repository.Config{
		FS: s.calls, Dir: dir, RunBytes: object.PageBytes, PackBytes: 1, Workers: 1,
		IndexBytes: indexPacks * index.ObjectBytes,
	}
	_, _ = rand.Read(s.image) // it never fails
	if s.leader, err = repository.Create(ctx, s.cfg); err != nil {
		return r, err
	}
	node, err := repository.Open(ctx, s.cfg)
	if err != nil {
		return r, err
	}
	var stored uint64
	for epoch, calls := range []*int{new(int), &r.Second, &r.Later} {
		s.calls.Take()
		p, err := s.store(ctx, node, "n0", uint64(epoch+1))
		if err != nil {
			return r, err
		}
		c := s.calls.Take()
		*calls, r.Listed, r.Packs, stored = c.Calls, r.Listed+c.Listed, len(p.Packs), stored+p.StoredBytes
		for len(s.others.Guests) < nodes-1 {
			if err := s.addNode(ctx, p); err != nil {
				return r, err
			}
		}
		if err := s.commit(ctx, p); err != nil {
			return r, err
		}
		c = s.calls.Take()
		r.CommitPerNode, r.CommitAtOnce = max(r.CommitPerNode, float64(c.Calls)/float64(nodes)), c.AtOnce
	}
	size, err := s.leader.OutcomeSize(s.last.Round())
	if err != nil {
		return r, err
	}
	s.calls.Take()
	p, err := s.move(ctx)
	c := s.calls.Take()
	r.ManifestMiB, r.Moved, r.Listed = float64(size)/(1<<20), c.Calls, r.Listed+c.Listed
	r.AgainPercent = 100 * float64(p.StoredBytes) / float64(stored)
	return r, err
}

// part is what the real node adds to a checkpoint.
type part struct {
	repository.Result
	epoch  uint64
	guest  manifest.Guest
	writer *repository.Writer
}

func (s *site) store(ctx context.Context, r *repository.Repository, node string, epoch uint64) (p part, err error) {
	p.epoch = epoch
	if p.writer, err = r.Begin(ctx, repository.WriterConfig{Cluster: cluster, Epoch: epoch, Node: node}); err != nil {
		return p, err
	}
	ref, err := p.writer.PutBytes(ctx, s.image)
	if err != nil {
		return p, err
	}
	p.Result, err = p.writer.Finish(ctx)
	p.guest = guestOf(node, ref, p.writer.Guide(ref))
	return p, err
}

func guestOf(node string, ref repository.Ref, guide string) manifest.Guest {
	memory := manifest.Object{
		Kind: manifest.KindMemory, Name: "ram", ID: ref.ID, SizeBytes: uint64(ref.Size), Guide: guide,
	}
	return manifest.Guest{Name: "g-" + node, Node: node, Objects: []manifest.Object{memory}}
}

// addNode adds a node with as many packs and witnesses as the real one.
func (s *site) addNode(ctx context.Context, like part) error {
	var guide tree.Guide
	first := ""
	for i := range like.Packs {
		id, err := pack.NewID(rand.Reader)
		if err != nil {
			return err
		}
		path := filepath.Join(s.cfg.Dir, "packs", id.String()[:2], packstore.FinalName(id))
		if first == "" {
			first, err = path, os.WriteFile(path, nil, 0o600)
		} else {
			err = os.Link(first, path)
		}
		if err != nil {
			return err
		}
		for leaf := range leavesInPack {
			guide.AddLeaf(i*leavesInPack+leaf, id, false)
		}
		if s.others.Packs = append(s.others.Packs, id.String()); i < len(like.Witnesses) {
			s.witnesses = append(s.witnesses, id.String())
		}
	}
	node := fmt.Sprint("n", len(s.others.Guests)+1)
	s.others.Guests = append(s.others.Guests, guestOf(node, like.guest.Objects[0].Ref(), guide.Encode()))
	return ctx.Err()
}

func (s *site) commit(ctx context.Context, p part) error {
	s.last = &manifest.Manifest{
		Cluster: cluster, Epoch: p.epoch, Guests: append([]manifest.Guest{p.guest}, s.others.Guests...),
		Packs: slices.Sorted(slices.Values(slices.Concat(p.Packs, s.others.Packs))),
	}
	if err := s.leader.CommitChecking(ctx, s.last, slices.Concat(p.Witnesses, s.witnesses)); err != nil {
		return err
	}
	p.writer.Committed()
	return nil
}

// move restores the real guest on a new node, which then takes part in a checkpoint.
func (s *site) move(ctx context.Context) (part, error) {
	r, err := repository.Open(ctx, s.cfg)
	if err != nil {
		return part{}, err
	}
	guest := s.last.Guests[0]
	packs, memory := tree.ListOf(s.last.Packs).Holding(repository.GuidesOf(guest)), guest.Objects[0]
	rd, err := r.NewPartReader(packs, s.last.Round().String())
	if err != nil {
		return part{}, err
	}
	rd.Follow(memory.Ref(), memory.Guide)
	if s.image, err = rd.ReadBytes(ctx, memory.Ref(), memory.Ref().Size); err != nil {
		return part{}, err
	}
	if err := r.Expect(repository.Holder{Cluster: cluster, Node: "new"}, packs); err != nil {
		return part{}, err
	}
	if err := r.Load(ctx, packs); err != nil {
		return part{}, err
	}
	return s.store(ctx, r, "new", s.last.Epoch+2)
}
