package lifecycle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"fermata/nodeagent/filler"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/consolelog"
	"fermata/nodeagent/internal/crew"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/journal"
	"fermata/nodeagent/rewind"
	"fermata/nodeagent/sentry"
	"fermata/nodeagent/storage"
	"fermata/nodeagent/wire"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
)

// keptGuest is a guest of an earlier incarnation whose QEMU a new guest takes over. It is a loader.
type keptGuest struct {
	*guest.Guest
	plan    *rewind.Plan
	devices []byte // of the checkpoint
}

// earlier is what has become of the node's guest of some name. Both fields are nil if there was none.
type earlier struct {
	kept    *keptGuest
	notKept error
}

// survey returns the way of a running guest back to an image, or why it needs a new QEMU. It changes nothing.
func (k *Keeper) survey(
	ctx context.Context, g *guest.Guest, spec *api.GuestSpec, source rewind.Source,
) (*keptGuest, error) {
	known, err := rewind.Learn(ctx, g)
	if err != nil {
		return nil, err
	}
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
	if kept.plan, err = rewind.Survey(ctx, g, known, source); err != nil {
		return nil, err
	}
	return kept, nil
}

// keepable returns why the QEMU of a guest cannot run an image, or nil.
func (k *Keeper) keepable(ctx context.Context, g *guest.Guest, spec *api.GuestSpec, source rewind.Source) error {
	image := source.Image
	arrival, problem := k.Lazy.Memory(g)
	err := pages.Keepable(pages.Running{
		Spec: g.Spec, Image: g.Image.Load(), Bridged: len(wire.FabricCards(spec)) != len(spec.Nics),
		DisksArriving: k.Lazy.Status(g).MissingBytes > 0,
		MemoryAstray:  problem != "" || arrival.GetMissingBytes() > 0 && !arrivesFrom(g, source.Packs),
	}, spec, image)
	if err != nil {
		return err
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

// surveyAll surveys the cluster's guests that req names, by their index in req. Those in spoilt cannot be kept.
func (k *Keeper) surveyAll(
	ctx context.Context, c *guest.Cluster, req *api.CreateGuestsRequest, source rewind.Source, spoilt map[string]error,
) []earlier {
	all := make([]earlier, len(req.Guests))
	var group sync.WaitGroup
	for _, g := range c.Guests() {
		switch i := slices.IndexFunc(req.Guests, func(s *api.GuestSpec) bool { return s.Name == g.Spec.Name }); {
		case i < 0 || len(req.Images) == 0:
		case !c.Running():
			all[i].notKept = errors.New("it has not run since it was created")
		case spoilt[g.Spec.Name] != nil:
			all[i].notKept = spoilt[g.Spec.Name]
		default:
			group.Go(func() {
				source := source
				source.Image = req.Images[i]
				all[i].kept, all[i].notKept = k.survey(ctx, g, req.Guests[i], source)
			})
		}
	}
	group.Wait()
	return all
}

// checkInPlace verifies what the guests that can be kept need. The result is as for surveyAll.
func (k *Keeper) checkInPlace(
	ctx context.Context, check *api.CheckGuestsRequest, source rewind.Source,
) ([]earlier, error) {
	req, c := check.Create, k.Host.Cluster(check.Create.Cluster)
	// A dry run reads all pages anyway. It must leave QEMU alone, because rounds go on beside it.
	if !req.InPlace || c == nil || pages.PlanDepth(check, api.WayInPlace) == pages.AllPages {
		return make([]earlier, len(req.Guests)), nil
	}
	if r := c.Rounds(); r != nil && r.MayStay(ctx) { // retire keeps none of these
		return slices.Repeat([]earlier{{notKept: errFinal}}, len(req.Guests)), nil
	}
	defer sentry.Hurry(c.Dirs()...).End() // the monitor of a guest that a fault slows down would hold up the rollback
	all := k.surveyAll(ctx, c, req, source, nil)
	group, ctx := crew.New(ctx)
	for i, e := range all {
		if e.kept == nil {
			continue
		}
		group.Go(func() error {
			if err := e.kept.plan.Verify(ctx); fault.ClassOf(err) == fault.Corrupt {
				return fmt.Errorf("guest %s: %w", e.kept.Spec.Name, err)
			} else if err != nil { // the guest may need a new QEMU, so the caller reads all of its image
				all[i] = earlier{notKept: err}
			}
			return nil
		})
	}
	return all, group.Wait()
}

var errFinal = errors.New("it must not run after its final checkpoint")

// retire ends the cluster's present incarnation on this node, for that of req. It destroys the guests, except those
// that can be put back in place. These are paused, and no longer part of the cluster. The result is as for surveyAll,
// and the caller must pass the kept guests on or destroy them, also after an error.
//
// Preconditions: the caller has the cluster's turn.
func (k *Keeper) retire(
	ctx context.Context, c *guest.Cluster, req *api.CreateGuestsRequest, source rewind.Source,
) ([]earlier, error) {
	var names []string
	for _, spec := range req.Guests {
		names = append(names, spec.Name)
	}
	if k.doom(ctx, c) { // a guest that is put back in place runs for a moment first
		return slices.Repeat([]earlier{{notKept: errFinal}}, len(req.Guests)), k.destroy(ctx, c, c.EndRounds(ctx))
	}
	spoilt := k.Faults.End(ctx, c, names) // before the rounds, because one may wait for them
	if ended := c.EndRounds(ctx); ended != nil {
		return slices.Repeat([]earlier{{notKept: ended}}, len(req.Guests)), k.destroy(ctx, c, ended)
	}
	all := k.surveyAll(ctx, c, req, source, spoilt)
	var group errgroup.Group
	for i, e := range all {
		if e.kept == nil {
			continue
		}
		group.Go(func() error {
			if err := k.setAside(ctx, c, e.kept.Guest); err != nil {
				all[i] = earlier{notKept: err}
				return k.destroyGuest(ctx, c, e.kept.Guest)
			}
			return nil
		})
	}
	return all, errors.Join(group.Wait(), k.destroy(ctx, c, nil))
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

// takeOver gives the builder's guest the machine of the earlier one, if that was kept.
func (b *builder) takeOver(e earlier) {
	if b.earlier = e; e.kept != nil {
		g := b.guest
		g.Machine, g.Boot = e.kept.Machine, e.kept.Boot
		g.SetPages(e.kept.Pages())
		g.Bases.Load(e.kept.Bases.Record())
	}
}

// start has nothing to do: the record of the old guest serves until the new one is complete.
func (*keptGuest) start(context.Context, *builder, journal.Guest) error { return nil }

func (kept *keptGuest) load(ctx context.Context, b *builder, _ journal.Guest) error {
	if err := kept.putBack(ctx, b); err != nil {
		return fallback{err}
	}
	return nil
}

// putBack is restore for a machine that was kept.
func (kept *keptGuest) putBack(ctx context.Context, b *builder) error {
	k, g := b.keeper, b.guest
	if !slices.Equal(g.Pinning.CPUs, kept.Pinning.CPUs) || !slices.Equal(g.Pinning.Nodes, kept.Pinning.Nodes) {
		return errors.New("it gets other processors")
	}
	put, err := kept.plan.Apply(ctx, nil)
	if err != nil {
		return err
	}
	if err := g.Machine.ReloadDevices(ctx, kept.devices); err != nil {
		return err
	}
	g.Load.PutBackBytes = uint64(put)
	if arrival, _ := k.Lazy.Memory(g); arrival.GetMissingBytes() > 0 {
		g.Load.Memory = arrival
	}
	// As in a new QEMU, the console has only what this incarnation prints.
	err = errors.Join(wire.DropFrames(g, true), consolelog.Begin(g.Machine.ConsolePath(), k.Wire.ConsoleBytes))
	if err != nil {
		return err
	}
	g.NICs = wire.FabricCards(g.Spec)
	if _, err := k.Wire.RejoinGuest(b.cluster, g, nil); err != nil {
		return err
	}
	return b.injectRecorded(ctx)
}
