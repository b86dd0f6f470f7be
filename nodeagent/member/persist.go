package member

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/crew"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
)

// persist stores what the cut has saved, and returns the node's image once it is durable. The
// guests run meanwhile. persist reports to progress how many of all bytes it has processed,
// possibly from several goroutines at once.
func (s resumedSession) persist(ctx context.Context, progress func(done, total uint64)) (*api.NodeImage, error) {
	if err := failpoint.Inject(ctx, failpoint.AgentBeforePersist); err != nil {
		return nil, err
	}
	for _, g := range s.guests {
		if g.ran { // its saved state is not consistent
			return nil, fault.New(fault.Deadline, "guest %s ran before it was saved: another program resumed it, or its pause budget of %s is used up", g.Spec.Name, s.budget)
		}
		if err := g.notQuiesced(g.Hooks.Expired()); err != nil {
			return nil, fmt.Errorf("quiesce: guest %s: %w", g.Spec.Name, err)
		}
	}
	var total uint64
	for _, g := range s.guests {
		n, err := open(ctx, g.volumes, func(v *volume) bool { return !v.isLiveDisk() })
		if total += n; err != nil {
			return nil, fmt.Errorf("persist: guest %s: %w", g.Spec.Name, err)
		}
	}
	progress(0, total)
	if s.gentle() {
		s.node.Pacer.LetCatchUp(s.urgent)
	}
	meter := storage.NewMeter(total, progress)
	image := &api.NodeImage{Node: s.node.Host.Node, QemuVersion: s.node.QEMU}
	// Live captures come first, for all guests at once: if pre-images have filled the budget, a
	// guest that writes waits until its own memory is stored.
	err := s.each(ctx, "persist", func(ctx context.Context, g *guestCut) error { return s.storeLive(ctx, g, meter) })
	if err != nil {
		return nil, err
	}
	// The rest is stored one guest at a time. PutImage uses all processors anyway, and each copy is
	// freed as early as possible.
	for _, g := range s.guests {
		gi, err := s.persistGuest(ctx, g, meter)
		if err != nil {
			return nil, fmt.Errorf("persist: guest %s: %w", g.Spec.Name, err)
		}
		if !g.kept {
			g.noteHook(g.Hooks.Await(ctx))
		}
		g.Image.Store(proto.CloneOf(gi))
		image.Guests = append(image.Guests, gi)
		image.Reports = append(image.Reports, g.report)
	}
	for _, g := range s.finished {
		gi, err := s.persistFinished(ctx, g, meter)
		if err != nil {
			return nil, fmt.Errorf("persist: guest %s: %w", g.Spec.Name, err)
		}
		image.Guests, image.Reports = append(image.Guests, gi), append(image.Reports, g.report)
	}
	result, err := s.pages.Finish(ctx)
	if err != nil {
		return nil, fmt.Errorf("persist: make packs durable: %w", err)
	}
	for _, g := range image.Guests {
		for _, o := range g.Objects {
			if ref, err := storage.RefOf(o); err == nil {
				o.Guide = cmp.Or(s.pages.Writer.Guide(ref), s.storedBases[ref].where.Guide())
			}
		}
	}
	s.countMemoryOnDisk()
	s.countLostFrames(image)
	image.Packs, image.Witnesses = result.Packs, s.node.Storage.Vouch(result.Witnesses)
	image.StoredBytes = result.StoredBytes
	image.NewUniqueBytes = result.NewUniqueBytes
	return image, failpoint.Inject(ctx, failpoint.AgentAfterPersist)
}

// storeLive stores the volumes of a guest that are captured live. The sweep of its memory must not wait for QEMU to
// open the disks, because QEMU may itself be a writer that waits for the sweep.
func (s resumedSession) storeLive(ctx context.Context, g *guestCut, meter *storage.Meter) error {
	both, inBoth := crew.New(ctx)
	both.Go(func() error {
		n, err := open(inBoth, g.volumes, (*volume).isLiveDisk)
		meter.Grow(n)
		return err
	})
	both.Go(func() error { return s.storeVolumes(inBoth, g, (*volume).isLiveMemory, meter) })
	if err := both.Wait(); err != nil {
		return err
	}
	return s.storeVolumes(ctx, g, (*volume).isLiveDisk, meter)
}

// storeVolumes stores some volumes of a guest.
func (s resumedSession) storeVolumes(ctx context.Context, g *guestCut, chosen func(*volume) bool, meter *storage.Meter) error {
	for _, v := range g.volumes {
		if !chosen(v) {
			continue
		}
		if err := s.storeVolume(ctx, g, v, meter); err != nil {
			return err
		}
	}
	return nil
}

func (s resumedSession) persistGuest(ctx context.Context, g *guestCut, meter *storage.Meter) (*api.GuestImage, error) {
	fingerprint, err := g.Machine.Fingerprint(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the machine's fingerprint: %w", guest.MachineFault(err))
	}
	gi := &api.GuestImage{Guest: g.Spec.Name, ExcludedMemory: guest.Ranges(g.registered), Storage: guest.StorageUses(fingerprint)}
	if gi.Files, err = s.basesOf(ctx, g); err != nil {
		return nil, err
	}
	if gi.Machine, err = json.Marshal(fingerprint.SavedOn(s.node.Host.CPUVendor)); err != nil {
		return nil, fmt.Errorf("encode machine fingerprint: %w", err)
	}
	if err := s.storeVolumes(ctx, g, (*volume).isCopied, meter); err != nil {
		return nil, err
	}
	for _, v := range g.volumes {
		v.addTo(gi, g.report)
	}
	s.reportDisks(g)
	if err := s.includeBases(ctx, g, gi, meter); err != nil {
		return nil, err
	}
	state, err := g.devices(ctx)
	if err != nil {
		return nil, guest.MachineFault(err)
	}
	devices, err := s.putBytes(ctx, storage.KindDevices, storage.KindDevices, state)
	if err != nil {
		return nil, err
	}
	gi.Objects = append(gi.Objects, devices)
	for _, r := range g.frames {
		obj, err := s.putBytes(ctx, storage.KindChannel, r.nic, fabric.EncodeFrames(r.frames))
		if err != nil {
			return nil, err
		}
		obj.Count = uint64(len(r.frames))
		gi.Objects = append(gi.Objects, obj)
	}
	if err := s.includeConsole(ctx, g, gi); err != nil {
		return nil, err
	}
	for _, f := range []struct{ name, path string }{{storage.BootKernel, g.Boot.Kernel}, {storage.BootInitrd, g.Boot.Initrd}} {
		if f.path == "" {
			continue
		}
		obj, err := s.putBootFile(ctx, g, f.name, f.path)
		if err != nil {
			return nil, err
		}
		gi.Objects = append(gi.Objects, obj)
	}
	return gi, nil
}

func (s resumedSession) putBytes(ctx context.Context, kind, name string, b []byte) (*api.ImageObject, error) {
	ref, err := s.pages.Writer.PutBytes(ctx, b)
	if err != nil {
		return nil, fmt.Errorf("store %s %s: %w", kind, name, err)
	}
	return storage.ObjectOf(kind, name, ref), nil
}

// urgent reports whether a write of any guest is waiting until memory is stored.
func (s *session) urgent() bool {
	return slices.ContainsFunc(s.guests, func(g *guestCut) bool {
		return slices.ContainsFunc(g.volumes, func(v *volume) bool { return v.instant.Urgent() })
	})
}

// paced runs a piece of background work, and rests afterwards if running guests need the processors and
// no guest waits for the work.
func (s *session) paced(work func() error) error {
	if !s.gentle() {
		return work()
	}
	return s.node.Pacer.Do(s.urgent, work)
}
