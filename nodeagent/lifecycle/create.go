package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"fermata/imageio/tree"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/crew"
	"fermata/nodeagent/journal"
	"fermata/nodeagent/rewind"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/undo"
)

// undoBudget bounds the removal of guests whose creation failed.
const undoBudget = 30 * time.Second

// Create creates the guests of one cluster on this node. They boot afresh or are restored from
// their images, and stay paused with closed ingress until Release. Create calls report with its
// progress, never concurrently.
//
// It is idempotent: it does not touch guests that the same incarnation of the cluster already has.
// With in_place, it first ends those of an earlier incarnation, and keeps their QEMUs where it can.
// On error it removes everything that it has created. Status lists guests that could not be
// removed; Destroy removes them.
func (k *Keeper) Create(ctx context.Context, req *api.CreateGuestsRequest, report func(*api.CreateGuestsUpdate) error) error {
	if err := checkCreate(req); err != nil {
		return err
	}
	ctx, err := k.asUser(ctx, req)
	if err != nil {
		return err
	}
	defer k.Lazy.Yield()()
	plane := k.Wire.Plane.Incarnation()
	err = k.create(ctx, req, report)
	if errors.Is(err, unix.ENOSPC) { // Check counts the space of unused base images as free
		if freed, _ := k.Bases.Evict(0, storedBases(req)); freed > 0 {
			err = k.create(ctx, req, report)
		}
	}
	return k.Wire.Blame(plane, err)
}

func (k *Keeper) create(ctx context.Context, req *api.CreateGuestsRequest, report func(*api.CreateGuestsUpdate) error) (err error) {
	loading, err := k.loading(req)
	if err != nil {
		return err
	}
	c, leave, err := k.Host.Enter(ctx, req.GetCluster(), req.GetFence())
	if err != nil {
		return err
	}
	defer leave()
	k.Images.ForgetDevices()
	defer k.Host.Tell()

	source, err := k.openImages(ctx, req)
	if err != nil {
		return err
	}
	k.checked.passOn(req.Cluster, source.Reader)
	earliers := make([]earlier, len(req.Guests))
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoBudget)
		defer cancel()
		for _, e := range earliers {
			if e.kept != nil {
				err = errors.Join(err, k.destroyGuest(ctx, c, e.kept.Guest))
			}
		}
	}()
	if req.InPlace && c.Record().Epoch < req.Epoch {
		defer c.KeepMemory()()
		if earliers, err = k.retire(ctx, c, req, source); err != nil {
			return err
		}
	}
	updates := newReporter(report)
	missing, err := missingGuests(c, req, updates)
	if err != nil || len(missing) == 0 {
		return errors.Join(err, updates.err())
	}
	for _, g := range c.Leftovers() {
		if err := k.destroyGuest(ctx, c, g); err != nil {
			return fault.Wrap(fault.Unavailable, err, "remove what is left of guest %s", g.Spec.Name)
		}
	}
	builders, err := k.reserve(c, req, missing)
	if err != nil {
		return err
	}
	var steps undo.Stack
	defer func() {
		if err != nil {
			err = errors.Join(err, steps.Run(ctx, undoBudget))
			k.Wire.TryFence()
		}
	}()
	steps.Add(func(context.Context) error { return k.Wire.LeaveCluster(c) })
	for n, b := range builders {
		b.takeOver(earliers[missing[n]])
		b.updates, earliers[missing[n]] = updates, earlier{}
		steps.Add(func(ctx context.Context) error { return k.destroyGuest(ctx, c, b.guest) })
	}
	own := ownPacks(req)
	lazyDisks := loading == api.DiskLoading_DISK_LOADING_LAZY && req.Memory != api.MemoryLoading_MEMORY_LOADING_LAZY
	if source.Reader != nil && (len(req.Images) == 0 || lazyDisks) {
		// The next checkpoint then opens no pack in its prepare step, and can report lazy disks that hang. Otherwise the
		// rounds do this in the background.
		_ = source.Repository.Load(ctx, own)
	}
	if err := k.beginIncarnation(ctx, c, req); err != nil {
		return err
	}
	networks, err := k.Wire.BuildNetworks(ctx, c, req)
	if err != nil {
		return err
	}
	defer networks.Close()
	g, gctx := crew.New(ctx)
	for _, b := range builders {
		b.reader, b.packs, b.loading, b.secret = source.Reader, req.Packs, loading, req.LoginSecret
		b.morePacksIn, b.networks = req.MorePacksIn, networks
		g.Go(func() error {
			if err := b.build(gctx, req); err != nil {
				return fmt.Errorf("create guest %s: %w", b.guest.Spec.Name, err)
			}
			return nil
		})
	}
	if err := errors.Join(g.Wait(), updates.err()); err != nil {
		return err
	}
	if err := k.Wire.Fence(); err != nil && req.Fencing != api.Fencing_FENCING_OFF {
		return fmt.Errorf("apply the lease: %w", err)
	}
	if c.Rounds() == nil {
		if err := k.Rounds.StartRestored(c, nil, own); err != nil {
			return err
		}
	}
	if len(c.Guests()) == 0 { // all are finished, so a coordinator cannot see whether its release has arrived
		return k.release(ctx, c)
	}
	return nil
}

// missingGuests returns the indices of the guests in req that do not exist yet, and reports the
// others as created.
//
// Preconditions: the caller has the cluster's turn.
func missingGuests(c *guest.Cluster, req *api.CreateGuestsRequest, updates *reporter) ([]int, error) {
	rec, guests := c.Record(), c.Residents()
	if len(guests) > 0 && rec.Epoch != req.Epoch {
		return nil, fault.New(fault.Exists, "cluster %s already has guests of epoch %d", c.Name, rec.Epoch)
	}
	var missing []int
	for i, spec := range req.Guests {
		at := slices.IndexFunc(guests, func(g *guest.Guest) bool { return g.Spec.Name == spec.Name })
		switch {
		case at < 0:
			missing = append(missing, i)
		case !proto.Equal(guests[at].Spec, spec):
			return nil, fault.New(fault.Exists, "guest %s of cluster %s exists with another specification", spec.Name, c.Name)
		default:
			updates.send(createdUpdate(guests[at]))
		}
	}
	// Adding guests would reset the journal to "not released" although guests are running.
	if len(missing) > 0 && len(guests) > 0 && rec.Released {
		return nil, fault.New(fault.Exists, "cluster %s has been running since epoch %d; no guests can be added", c.Name, rec.Epoch)
	}
	return missing, nil
}

// createdUpdate returns the update that reports a guest as ready for its release. It is the same if
// the coordinator repeats the request.
func createdUpdate(g *guest.Guest) *api.CreateGuestsUpdate {
	if g.Machine == nil { // it is finished
		return &api.CreateGuestsUpdate{Guest: g.Spec.Name, Created: true}
	}
	return &api.CreateGuestsUpdate{
		Guest: g.Spec.Name, Created: true, FramesInjected: g.Injected, Unbootable: g.Unbootable, Load: g.Load,
		FirmwareReplaced: g.Lacked.Replaced, MemoryMissing: g.Lacked.Missing,
		Storage: guest.StorageUses(g.Machine.State().Fingerprint),
	}
}

// reserve adds the missing guests to the cluster, so that their memory and their pinned processors
// count as used from now on. It refuses them if the node does not have enough of either.
func (k *Keeper) reserve(c *guest.Cluster, req *api.CreateGuestsRequest, missing []int) ([]*builder, error) {
	k.room.Lock()
	defer k.room.Unlock()
	free := c.MemoryFree()
	var need uint64
	builders := make([]*builder, 0, len(missing))
	for _, i := range missing {
		spec := req.Guests[i]
		if spec.MemoryBytes > free || need+spec.MemoryBytes > free {
			return nil, k.noRoom(c.Name, spec, free-need)
		}
		need += spec.MemoryBytes
		b := &builder{keeper: k, cluster: c, guest: &guest.Guest{Cluster: c.Name, Spec: spec, Dir: k.Host.Dir(c.Name, spec.Name), Epoch: req.Epoch}}
		if len(req.Images) > 0 {
			b.image, b.guest.Origin = req.Images[i], guest.Restored
		}
		builders = append(builders, b)
	}
	var specs []*api.GuestSpec
	for _, b := range builders {
		specs = append(specs, b.guest.Spec)
	}
	pins, err := k.choosePins(specs, "")
	if err != nil {
		return nil, err
	}
	for _, b := range builders {
		b.guest.Pinning = pins[b.guest.Spec.Name]
		c.Add(b.guest)
	}
	return builders, nil
}

// openImages prepares to read the packs of req, and opens none yet. The result is empty if req needs nothing from them.
func (k *Keeper) openImages(ctx context.Context, req *api.CreateGuestsRequest) (s rewind.Source, err error) {
	if len(req.Images) == 0 && len(storedBases(req)) == 0 {
		return s, nil
	}
	s.Packs, s.Cache, s.Guests = req.Packs, &k.rewinding, len(req.Guests)
	if s.Repository, err = k.Storage.Within(ctx); err != nil { // ends with ctx, so that a hang does not block the cluster's turn
		return rewind.Source{}, err
	}
	if s.Reader, err = s.Repository.NewPartReader(req.Packs, req.MorePacksIn); err != nil {
		return rewind.Source{}, fmt.Errorf("open packs: %w", err)
	}
	for _, image := range req.Images {
		for _, o := range image.Objects {
			if ref, err := storage.RefOf(o); err == nil {
				s.Reader.Follow(ref, o.Guide)
			}
		}
	}
	return s, nil
}

// ownPacks returns those packs of req from which its guests are made. A restart may name all of the checkpoint.
func ownPacks(req *api.CreateGuestsRequest) []string {
	if len(req.Images) == 0 {
		return req.Packs
	}
	return tree.ListOf(req.Packs).Holding(storage.GuidesOf(req.Images))
}

// beginIncarnation journals the incarnation of the cluster that req starts or extends, and connects
// the cluster to the data plane.
func (k *Keeper) beginIncarnation(ctx context.Context, c *guest.Cluster, req *api.CreateGuestsRequest) error {
	policy, err := req.Fencing.Domain()
	if err != nil {
		return err
	}
	gateways, err := k.Wire.GatewaysOf(req)
	if err != nil {
		return err
	}
	k.Faults.End(ctx, c, nil) // of guests that have all been lost
	err = c.Update(func(rec *journal.Cluster) {
		rec.Epoch, rec.Released, rec.Fencing = req.Epoch, false, policy
		if rec.From = ""; len(req.Images) > 0 {
			rec.From = req.Images[0].GetCheckpoint()
		}
		rec.Peers, rec.Cards = map[string]string{}, map[string][]journal.Card{}
		for _, p := range req.Peers {
			rec.Peers[p.Node] = p.FabricAddress
			for _, card := range p.Cards {
				rec.Cards[p.Node] = append(rec.Cards[p.Node], journal.Card{Network: card.Network, MAC: card.Mac})
			}
		}
		rec.Uplinks, rec.Gateways = uplinksOf(req), gateways
	})
	if err != nil {
		return err
	}
	c.Reset()
	if err := k.Wire.JoinCluster(c, req.Epoch); err != nil {
		return err
	}
	return errors.Join(k.Wire.OpenUplinks(c.Record(), nil), k.Wire.StartGateways(ctx, c))
}

// uplinksOf converts the uplinks of a request for the journal.
func uplinksOf(req *api.CreateGuestsRequest) []journal.Uplink {
	var all []journal.Uplink
	for _, u := range req.GetUplinks() {
		all = append(all, journal.Uplink{Network: u.GetNetwork(), Bridge: u.GetBridge(), Outside: u.GetOutside(), MTU: u.GetMtu()})
	}
	return all
}
