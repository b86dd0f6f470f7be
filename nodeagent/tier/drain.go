package tier

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
)

// Object names one image of a guest.
type Object struct{ Guest, Kind, Name string }

// Stable holds the images of this node's guests in a stable checkpoint. It is immutable.
type Stable struct {
	Epoch  uint64
	Images map[Object]*repository.Image

	earlier *Stable // a round may still name that one when the next drain has stored its part
}

// SetStable notes a direct checkpoint, so that the next drain need not read its trees.
func (src *Source) SetStable(stable Stable) {
	if s := src.store; s.cfg.Bytes > 0 {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.stable[src.chain.Cluster] = stable
	}
}

// Stable returns a checkpoint if it is among the last two that SetStable has noted or that this node has drained.
func (src *Source) Stable(epoch uint64) (_ Stable, known bool) {
	s := src.store.stableOf(src.chain.Cluster)
	if s.Epoch != epoch && s.earlier != nil {
		s = *s.earlier
	}
	return s, s.Epoch == epoch
}

// Close ends the source. Its parts stay.
func (src *Source) Close() {
	src.store.mu.Lock()
	defer src.store.mu.Unlock()
	delete(src.store.stable, src.chain.Cluster)
}

func (s *Store) stableOf(cluster string) Stable {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stable[cluster]
}

// drain is the work on one part.
type drain struct {
	repo   *repository.Repository
	base   map[Object]repository.Ref // what the stable checkpoint has of the part's guests
	known  Stable                    // may be empty
	reader *repository.Reader
	writer *repository.Writer
	stored Stable
}

// drain stores the images of a part in the repository, as a round of the same epoch would have.
func (s *Store) drain(ctx context.Context, req *api.DrainPartRequest, meter *storage.Meter) (*api.NodeImage, error) {
	if err := failpoint.Inject(ctx, failpoint.AgentBeforeDrainPart); err != nil {
		return nil, err
	}
	if err := s.stage(ctx, req.GetPart(), meter); err != nil {
		return nil, err
	}
	repo, err := s.cfg.Storage.Within(ctx)
	if err != nil {
		return nil, err
	}
	p := req.GetPart().GetPart()
	image, err := imageOf(repo, p)
	if err != nil {
		return nil, err
	}
	e := manifest.Round{Cluster: p.GetId().GetCluster(), Epoch: p.GetId().GetEpoch()}
	d := &drain{repo: repo, stored: Stable{Epoch: e.Epoch, Images: map[Object]*repository.Image{}}}
	if p.GetNode() == s.cfg.Node {
		d.known = s.stableOf(e.Cluster)
	}
	defer s.leaveUnlessRunning(repo, repository.Holder{Cluster: e.Cluster, Node: p.GetNode()})
	if err := d.open(ctx, e, req, image); err != nil {
		return nil, err
	}
	if err := d.store(ctx, image, meter, s.cfg.Pacer.Beside); err != nil {
		return nil, errors.Join(err, d.writer.Abort())
	}
	image.Witnesses = s.cfg.Storage.Vouch(image.Witnesses)
	s.mu.Lock()
	if was, runs := s.stable[e.Cluster]; runs && was.Epoch <= e.Epoch && p.GetNode() == s.cfg.Node {
		was.earlier, d.stored.earlier = nil, &was
		s.stable[e.Cluster] = d.stored
	}
	s.mu.Unlock()
	return image, failpoint.Inject(ctx, failpoint.AgentAfterDrainPart)
}

// leaveUnlessRunning spares later rounds the packs of guests that are not on this node.
func (s *Store) leaveUnlessRunning(repo *repository.Repository, h repository.Holder) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, runs := s.stable[h.Cluster]; !runs || h.Node != s.cfg.Node {
		repo.Leave(h)
	}
}

// readBase fills base, and returns the packs of its images.
func (d *drain) readBase(
	ctx context.Context, base manifest.Round, told, image *api.NodeImage,
) (packs []string, _ error) {
	d.base = map[Object]repository.Ref{}
	for _, g := range told.GetGuests() {
		for _, o := range g.GetObjects() {
			if ref, err := storage.RefOf(o); err == nil {
				d.base[Object{g.GetGuest(), o.GetKind(), o.GetName()}] = ref
			}
		}
	}
	if told != nil {
		return told.GetPacks(), nil
	}
	m, err := d.repo.Manifest(ctx, base.Cluster, base.Epoch)
	if errors.Is(err, repository.ErrNotFound) {
		return nil, fault.Wrap(fault.Corrupt, err, "the stable checkpoint on which it builds")
	} else if err != nil {
		return nil, err
	}
	var guests []string
	for _, g := range image.GetGuests() {
		guests = append(guests, g.GetGuest())
	}
	for _, g := range m.Guests {
		for _, o := range g.Objects {
			d.base[Object{g.Name, string(o.Kind), o.Name}] = o.Ref()
		}
	}
	return repository.PacksOfGuests(m, guests), nil
}

func (d *drain) open(ctx context.Context, e manifest.Round, req *api.DrainPartRequest, image *api.NodeImage) error {
	base := manifest.Round{Cluster: e.Cluster, Epoch: req.GetBase()}
	packs, err := d.readBase(ctx, base, req.GetInBase(), image)
	if err != nil {
		return err
	}
	packs = slices.Concat(image.GetPacks(), packs)
	if d.reader, err = d.repo.NewPartReader(packs, base.String()); err != nil {
		return err
	}
	if err := d.repo.ExpectOnly(repository.Holder{Cluster: e.Cluster, Node: image.GetNode()}, packs); err != nil {
		return err
	}
	d.writer, err = d.repo.Begin(ctx, repository.WriterConfig{Cluster: e.Cluster, Epoch: e.Epoch, Node: image.GetNode()})
	return err
}

// store stores the objects of an image, and makes it name their new packs.
func (d *drain) store(
	ctx context.Context, image *api.NodeImage, meter *storage.Meter, pace func(func() error) error,
) error {
	objects, data := map[Object]*api.ImageObject{}, map[Object]int64{}
	for _, g := range image.GetGuests() {
		for _, o := range g.GetObjects() {
			key := Object{g.GetGuest(), o.GetKind(), o.GetName()}
			ref, err := storage.RefOf(o)
			if err != nil {
				return err
			}
			d.reader.Follow(ref, o.GetGuide())
			objects[key], data[key] = o, dataBytes(ctx, d.reader, ref)
			meter.Grow(uint64(data[key]))
		}
	}
	for key, o := range objects {
		ref, err := storage.RefOf(o)
		if err != nil {
			return err
		}
		opt := repository.PutOptions{Progress: meter.Sparse(ref.Size, data[key]), Background: pace}
		if known := d.known.Images[key]; known != nil && known.Complete() {
			opt.Base = known
		} else {
			opt.Partial = d.find(ctx, key)
		}
		if d.stored.Images[key], err = d.writer.PutStored(ctx, d.reader, ref, opt); err != nil {
			return fmt.Errorf("guest %s: %s %s: %w", key.Guest, key.Kind, key.Name, err)
		}
	}
	result, err := d.writer.Finish(ctx)
	if err != nil {
		return fmt.Errorf("make packs durable: %w", err)
	}
	for key, o := range objects {
		o.Guide = d.writer.Guide(d.stored.Images[key].Ref)
	}
	image.Packs, image.StoredBytes, image.NewUniqueBytes = result.Packs, result.StoredBytes, result.NewUniqueBytes
	image.TierBytes, image.Crowded, image.Witnesses = 0, false, result.Witnesses
	return nil
}

// find returns what the repository has of an earlier generation of an object, or nil.
func (d *drain) find(ctx context.Context, key Object) *repository.Partial {
	ref, found := d.base[key]
	if !found || key.Kind == storage.KindDevices || key.Kind == storage.KindChannel { // these are wholly in the tier
		return nil
	}
	partial, _ := d.repo.Find(ctx, ref) // without it, all leaves are read
	return partial
}

// dataBytes returns the size of an image without its holes. Without a guide, that is a little too much.
func dataBytes(ctx context.Context, reader *repository.Reader, ref repository.Ref) int64 {
	bytes, known := reader.DataBytes(ref)
	if known {
		return bytes
	}
	leaves, _ := reader.Leaves(ctx, ref) // PutStored meets the error again
	for _, leaf := range leaves {
		if !leaf.IsZero() {
			bytes += object.LeafBytes
		}
	}
	return min(bytes, ref.Size)
}
