package lifecycle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"fermata/nodeagent/filler"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/nodeagent/member"
	"fermata/nodeagent/rewind"
	"fermata/nodeagent/sentry"
	"fermata/nodeagent/storage"
	"fermata/nodeagent/wire"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
)

// keptGuest is a guest of an earlier incarnation whose QEMU a new guest takes over.
type keptGuest struct {
	*guest.Guest
	tracked *member.Restored
	plan    *rewind.Plan
	devices []byte // of the checkpoint
}

// survey returns the way of a running guest back to an image, or why it needs a new QEMU. It changes nothing.
func (k *Keeper) survey(
	ctx context.Context, g *guest.Guest, known rewind.Known, spec *api.GuestSpec, source rewind.Source,
) (*keptGuest, error) {
	if err := k.keepable(ctx, g, spec, source); err != nil {
		return nil, err
	}
	devices := storage.Find(source.Image, storage.KindDevices, storage.KindDevices)
	ref, err := storage.RefOf(devices)
	if err != nil {
		return nil, err
	}
	kept := &keptGuest{Guest: g}
	if kept.devices, err = source.ReadBytes(ctx, ref, maxDeviceState); err != nil {
		return nil, fmt.Errorf("read device state: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, guest.DiskBudget)
	defer cancel()
	if err := g.Machine.CanReloadDevices(ctx, kept.devices); err != nil {
		return nil, err
	}
	kept.plan, err = rewind.Survey(ctx, g, known, source)
	return kept, err
}

// keepable returns why the QEMU of a guest cannot run an image, or nil.
func (k *Keeper) keepable(ctx context.Context, g *guest.Guest, spec *api.GuestSpec, source rewind.Source) error {
	image := source.Image
	arrival, problem := k.Lazy.Memory(g)
	switch last := g.Image.Load(); {
	case g.Adopted(), image.GetPoweredOff(), storage.Find(image, storage.KindDevices, storage.KindDevices) == nil:
		return errors.New("it is adopted, or had powered off")
	case len(wire.FabricCards(spec)) != len(spec.Nics):
		return errors.New("it has a card on a bridge")
	case k.Lazy.Status(g).MissingBytes > 0:
		return errors.New("its disks are still arriving")
	case problem != "" || arrival.GetMissingBytes() > 0 && !arrivesFrom(g, source.Packs):
		return errors.New("its memory is still arriving from another checkpoint, or does not arrive")
	case !sameMachine(g.Spec, spec):
		return errors.New("its specification differs from that of the checkpoint")
	case last == nil || !sameFiles(last, image):
		return errors.New("its boot files or base images differ from those of the checkpoint")
	}
	saved, err := savedMachine(image)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, guest.StatusBudget)
	defer cancel()
	status, err := g.Machine.Status(ctx)
	if err != nil || status != vmm.StatusRunning && !(status == vmm.StatusPaused && g.Held()) {
		return errors.Join(errors.New("it does not run"), err)
	}
	if g.Machine.State().Fingerprint.GenerationID != saved.GenerationID { // QEMU would write its own into the memory
		return errors.New("its vmgenid differs from that of the checkpoint")
	}
	if bytes.Equal(g.Image.Load().GetMachine(), image.Machine) { // this QEMU has saved or loaded such an image
		return nil
	}
	is, err := g.Machine.Fingerprint(ctx)
	if err != nil {
		return err
	}
	return saved.Compatible(is)
}

// arrivesFrom reports whether the lazy memory of a guest comes from these packs. The next incarnation holds no others.
func arrivesFrom(g *guest.Guest, packs []string) bool {
	_, job, err := filler.MemoryJobOf(g.Dir)
	return err == nil && (job.Memory == nil || slices.Equal(job.Packs, packs))
}

// sameMachine reports whether two specifications of a guest ask for the same QEMU.
func sameMachine(a, b *api.GuestSpec) bool {
	a, b = proto.CloneOf(a), proto.CloneOf(b)
	for _, s := range []*api.GuestSpec{a, b} { // for a restored guest, these follow from its image
		s.Accel, s.Firmware, s.Display, s.Rng, s.Vmgenid, s.CloudInit = "", "", false, false, false, nil
	}
	for _, d := range slices.Concat(a.Disks, b.Disks) {
		if d.ImageContent != nil { // a start and a restart name it differently
			d.ImageContent = &api.ImageObject{Id: d.ImageContent.Id}
		}
	}
	return proto.Equal(a, b)
}

// sameFiles reports whether two images of a guest have the same files that QEMU only reads.
func sameFiles(a, b *api.GuestImage) bool {
	list := func(image *api.GuestImage) (files []string) {
		for _, o := range image.Objects {
			if o.Kind == storage.KindBootFile || o.Kind == storage.KindDiskBase {
				files = append(files, fmt.Sprintf("%s %s %x", o.Kind, o.Name, o.Id))
			}
		}
		for _, f := range image.Files {
			files = append(files, fmt.Sprintf("%s %x", f.Disk, f.Sha256))
		}
		slices.Sort(files)
		return files
	}
	return slices.Equal(list(a), list(b))
}

// candidate is a guest of the present incarnation, with what is known about it.
type candidate struct {
	known rewind.Known
	err   error // why nothing is known
}

// surveyAll surveys the cluster's guests that req names, by their index in req. Those that cannot be kept have a reason
// instead, unless the node does not have them.
func (k *Keeper) surveyAll(
	ctx context.Context, c *guest.Cluster, req *api.CreateGuestsRequest, source rewind.Source, known map[string]candidate,
) (kept []*keptGuest, reasons []error) {
	kept, reasons = make([]*keptGuest, len(req.Guests)), make([]error, len(req.Guests))
	var group errgroup.Group
	for _, g := range c.Guests() {
		i := slices.IndexFunc(req.Guests, func(s *api.GuestSpec) bool { return s.Name == g.Spec.Name })
		if i < 0 || len(req.Images) == 0 {
			continue
		}
		switch it, tracked := known[g.Spec.Name]; {
		case !tracked || !c.Running():
			reasons[i] = errors.New("its writes are not tracked; take live checkpoints")
		case it.err != nil:
			reasons[i] = it.err
		default:
			group.Go(func() error {
				source := source
				source.Image = req.Images[i]
				if kept[i], reasons[i] = k.survey(ctx, g, it.known, req.Guests[i], source); reasons[i] != nil {
					kept[i] = nil
				}
				return nil
			})
		}
	}
	_ = group.Wait() // the reasons are the errors
	return kept, reasons
}

func know(c *guest.Cluster, name string, tracked *member.Restored) (it candidate) {
	it.err = fault.New(fault.NotFound, "it has ended")
	for _, g := range c.Guests() {
		if g.Spec.Name == name {
			it.known, it.err = rewind.Know(g, tracked)
		}
	}
	return it
}

// checkInPlace verifies what the guests of req that can be kept need, and returns which these are.
func (k *Keeper) checkInPlace(ctx context.Context, req *api.CreateGuestsRequest, source rewind.Source) ([]bool, error) {
	keeps := make([]bool, len(req.Guests))
	c := k.Host.Cluster(req.Cluster)
	if !req.InPlace || c == nil || source.Reader == nil {
		return keeps, nil
	}
	defer sentry.Hurry(c.Dirs()...).End() // the monitor of a guest that a fault slows down would hold up the rollback
	known := map[string]candidate{}
	k.Rounds.Inspect(ctx, c, func(name string, r *member.Restored) { known[name] = know(c, name, r) })
	kept, _ := k.surveyAll(ctx, c, req, source, known)
	group, ctx := errgroup.WithContext(ctx)
	for i, g := range kept {
		if g == nil {
			continue
		}
		group.Go(func() error {
			// After another error, the guest may need a new QEMU. The caller then reads all of its image.
			err := g.plan.Verify(ctx)
			if keeps[i] = err == nil; fault.ClassOf(err) == fault.Corrupt {
				return fmt.Errorf("guest %s: %w", g.Spec.Name, err)
			}
			return nil
		})
	}
	return keeps, group.Wait()
}

// retire ends the cluster's present incarnation on this node, for that of req. It destroys the guests, except those
// that can be put back in place. These are paused, and no longer part of the cluster. The results are as for surveyAll,
// and the caller must pass the kept guests on or discard them, also after an error.
//
// Preconditions: the caller has the cluster's turn.
func (k *Keeper) retire(
	ctx context.Context, c *guest.Cluster, req *api.CreateGuestsRequest, source rewind.Source,
) (kept []*keptGuest, reasons []error, err error) {
	tracked := k.Rounds.Reclaim(ctx, c)
	spoilt := k.Faults.End(ctx, c, slices.Collect(maps.Keys(tracked)))
	known := map[string]candidate{}
	for name, r := range tracked {
		known[name] = know(c, name, r)
	}
	for name, err := range spoilt {
		known[name] = candidate{err: err}
	}
	kept, reasons = k.surveyAll(ctx, c, req, source, known)
	ended := c.EndRounds(ctx)
	var group errgroup.Group
	for i, g := range kept {
		if g == nil {
			continue
		}
		g.tracked = tracked[g.Spec.Name]
		delete(tracked, g.Spec.Name)
		group.Go(func() error {
			if reasons[i] = errors.Join(ended, k.setAside(ctx, c, g.Guest)); reasons[i] == nil {
				return nil
			}
			kept[i] = nil
			return k.discard(ctx, c, g)
		})
	}
	errs := []error{group.Wait()}
	for _, r := range tracked {
		errs = append(errs, r.Close())
	}
	return kept, reasons, errors.Join(append(errs, k.destroy(ctx, c, ended))...)
}

// setAside takes a guest out of its cluster, and pauses it without any frame left in its cards.
func (k *Keeper) setAside(ctx context.Context, c *guest.Cluster, g *guest.Guest) error {
	g.Unwatch()
	c.SetAside(g)
	c.Forget(g)
	g.CloseTool()
	g.CloseHooks()
	// If this agent dies from now on, the next one ends the guest.
	err := k.Host.Journal.UpdateGuest(c.Name, g.Spec.Name, func(rec *journal.Guest) { rec.Created = false })
	if err != nil {
		return err
	}
	// QEMU discards the frame that it holds when it stops, but would then read the next one, and deliver it later
	// (net_vm_change_state_handler in net/net.c).
	if err := errors.Join(k.Wire.LeaveGuest(g), wire.DropFrames(g, false)); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, guest.DiskBudget)
	defer cancel()
	return g.Machine.Abandon(ctx)
}

// discard destroys a kept guest that no new one has taken over.
func (k *Keeper) discard(ctx context.Context, c *guest.Cluster, g *keptGuest) error {
	return errors.Join(g.tracked.Close(), k.destroyGuest(ctx, c, g.Guest))
}

// takeOver gives the builder's guest the machine of a kept one.
func (b *builder) takeOver(kept *keptGuest) {
	g := b.guest
	b.kept, b.tracked = kept, kept.tracked
	g.Machine, g.Boot = kept.Machine, kept.Boot
	g.Bases.Load(kept.Bases.Record())
}

// putBack is restore for a machine that was kept.
func (b *builder) putBack(ctx context.Context) error {
	k, g := b.keeper, b.guest
	if !slices.Equal(g.Pinning.CPUs, b.kept.Pinning.CPUs) || !slices.Equal(g.Pinning.Nodes, b.kept.Pinning.Nodes) {
		return errors.New("it gets other processors")
	}
	put, err := b.kept.plan.Apply(ctx, b.tracked)
	if err != nil {
		return err
	}
	if err := g.Machine.ReloadDevices(ctx, b.kept.devices); err != nil {
		return err
	}
	g.Load.PutBackBytes = uint64(put)
	if arrival, _ := k.Lazy.Memory(g); arrival.GetMissingBytes() > 0 {
		g.Load.Memory = arrival
	}
	// As in a new QEMU, the console has only what this incarnation prints.
	if err := errors.Join(wire.DropFrames(g, true), os.Truncate(g.Machine.ConsolePath(), 0)); err != nil {
		return err
	}
	g.NICs = wire.FabricCards(g.Spec)
	if _, err := k.Wire.RejoinGuest(b.cluster, g, nil); err != nil {
		return err
	}
	return b.injectRecorded(ctx)
}
