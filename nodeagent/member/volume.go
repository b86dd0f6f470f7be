package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/pacer"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/vmm"
	"fermata/vmm/uffd"
)

// volume is a part of a guest that a session captures.
type volume struct {
	capture.Volume
	mode round.Mode // ModeLive, or ModeStop if it is copied while the guest is paused
	step step       // step of the guest's cut in which its instant is fixed
	base *baseline
	// instead is used if this volume does not support the guest (vmm.ErrUnsupported), or nil.
	instead  *volume
	forecast bool // the session's forecast includes it

	instant capture.Instant  // capture.Nothing until the cut
	objects []capture.Object // content of instant; empty until that is open
	stored  []stored         // objects that are in the repository
}

// objectKey identifies an object in the image of a guest.
type objectKey struct{ kind, name string }

func keyOf(o capture.Object) objectKey { return objectKey{o.Kind, o.Name} }

// stored is an object that is in the repository.
type stored struct {
	objectKey
	image     *repository.Image
	dataBytes int64 // size without holes
}

// baseline is what the next checkpoint of a volume builds on: the volume's objects in the newest
// checkpoint that is known to be committed. It is empty if there is none.
//
// Concurrency: owned by the worker of the guest's cluster.
type baseline struct {
	images map[objectKey]*repository.Image
	epoch  uint64 // of that checkpoint; 0 if the images are origins
	failed bool   // images were dropped because a round could not store its own
	inTier bool   // images were dropped because parts of them are only in the tier

	origins map[objectKey]Origin // what the volume was restored from, unless a checkpoint was committed since

	restored   bool // images are those from which the guest was restored
	partial    bool // some of them lack parts, which count as written
	incomplete bool // images were dropped because the repository has lost a part of them
}

// keep makes v the baseline of the next checkpoint, because the checkpoint of v was committed.
func (v *volume) keep() {
	*v.base = baseline{images: map[objectKey]*repository.Image{}}
	for _, o := range v.stored {
		v.base.images[o.objectKey] = o.image
	}
	v.instant.Keep()
}

// volumeKey identifies a volume, except for tracked memory. object is the volume's first one.
type volumeKey struct {
	guest  string
	object objectKey
}

// baseline returns the baseline of a volume.
func (w *worker) baseline(guest, kind, name string) *baseline {
	key := volumeKey{guest, objectKey{kind, name}}
	if w.bases[key] == nil {
		w.bases[key] = &baseline{}
	}
	return w.bases[key]
}

// chooseVolumes decides which parts of a guest are captured, and how. If the requested mode is not
// possible, it returns an error and never chooses another mode.
func (w *worker) chooseVolumes(ctx context.Context, s *session, g *guestCut) error {
	mode := round.ModeStop
	if s.options.Mode != round.ModeStop {
		t, err := w.track(ctx, g.Guest, s.budget)
		switch {
		case err == nil:
			mode, g.tracking = round.ModeLive, t
			t.tracker.SetFine(s.lean)
			g.volumes = append(g.volumes, &volume{
				Volume: t.volume(g.Guest), mode: round.ModeLive, step: stepProtect, base: &t.base, instant: capture.Nothing{},
			})
		case s.options.Mode == round.ModeLive || ctx.Err() != nil:
			return fault.Wrap(fault.Invalid, err, "guest %s cannot be captured live", g.Spec.Name)
		default:
			g.report.ModeReason = err.Error()
		}
	}
	g.report.Mode = mode.String()
	if mode == round.ModeStop {
		if err := w.awaitMemory(ctx, g.Guest); err != nil {
			return err
		}
		for _, m := range g.Machine.Memory() {
			g.volumes = append(g.volumes, w.copier(s, g, capture.File{
				Name: m.Name, Path: m.Path, Offset: m.Offset, Size: int64(m.Size), Memory: true,
			}))
		}
	}
	for _, d := range g.disks {
		var copier *volume // nil: the disk can only be read through QEMU, whatever the mode
		if d.Overlay != "" {
			copier = w.copier(s, g, capture.File{Name: d.Name, Path: d.Overlay, Trim: true})
		}
		if copier != nil && s.options.Mode == round.ModeStop {
			g.volumes = append(g.volumes, copier)
			continue
		}
		g.volumes = append(g.volumes, &volume{
			Volume: &capture.Disk{Machine: g.Machine, Name: d.Name, Dir: g.Dir, ScratchBytes: s.scratch / s.writableDisks()},
			mode:   round.ModeLive, step: stepDisks, base: w.baseline(g.Spec.Name, storage.KindDiskData, d.Name), instant: capture.Nothing{},
			instead: copier,
		})
	}
	return nil
}

// writableDisks returns how many disks the checkpoint contains.
func (s *session) writableDisks() (n int64) {
	for _, g := range s.guests {
		n += int64(len(g.disks))
	}
	return n
}

// reserveScratch reserves disk space for the old content of the guests' disks, if they have any.
func (s *session) reserveScratch() (err error) {
	if s.writableDisks() > 0 {
		s.scratch, err = s.node.Scratch.Reserve()
	}
	return err
}

// copier returns a volume that is copied while the guest is paused. If the copy does not fit into
// the budget, the volume is stored during the pause.
func (w *worker) copier(s *session, g *guestCut, f capture.File) *volume {
	v := &volume{mode: round.ModeStop, step: stepDisks, base: w.baseline(g.Spec.Name, storage.KindDisk, f.Name), instant: capture.Nothing{}}
	if f.Memory {
		v.step, v.base = stepCopy, w.baseline(g.Spec.Name, storage.KindMemory, f.Name)
	}
	v.Volume = s.node.Budget.Copier(f, func(ctx context.Context, o capture.Object) error {
		s.node.Host.Log.Warn("capture budget is used up; the guest stays paused while this object is stored",
			"cluster", s.cluster.Name, "epoch", s.epoch, "object", o.Name)
		return s.store(ctx, g, v, o, repository.PutOptions{})
	})
	return v
}

// arm prepares the volumes of one mode for the cut, while the guests run.
func (s *session) arm(ctx context.Context, mode round.Mode) error {
	return s.each(ctx, "protect", func(ctx context.Context, g *guestCut) error {
		begun := time.Now()
		for i, v := range g.volumes {
			if v.mode != mode {
				continue
			}
			// An audit takes everything, to compare it with what the Tracker knows.
			full := len(v.base.images) == 0 || s.options.Audit || s.options.Full
			err := pacer.Background(func() error { return v.Arm(ctx, full) })
			switch {
			case v.instead != nil && errors.Is(err, vmm.ErrUnsupported) && s.options.Mode == round.ModeLive:
				return fault.Wrap(fault.Invalid, err, "guest %s cannot be captured live", g.Spec.Name)
			case v.instead != nil && errors.Is(err, vmm.ErrUnsupported):
				g.report.DisksReason = err.Error()
				g.volumes[i] = v.instead
			case err != nil:
				return guest.MachineFault(err)
			}
			if v.step == stepProtect {
				g.report.ArmUs, g.report.BuiltOnRestore = micros(begun), v.base.restored && !full
			}
		}
		if slices.ContainsFunc(g.volumes, func(v *volume) bool { return v.step == stepDisks && v.mode == round.ModeStop }) {
			return s.node.Lazy.AwaitOverlays(ctx, g.Guest, lazyPatience) // their files are copied
		}
		return nil
	})
}

// lazyPatience bounds how long a round waits for lazy disks. The coordinator allows about a minute for the
// whole preparation.
const lazyPatience = 20 * time.Second

// rearm repeats the preparation for what a guest has written since arm, which keeps the pause
// short.
func (s *session) rearm(ctx context.Context, g *guestCut) error {
	for _, v := range g.volumes {
		if err := v.Rearm(ctx); err != nil {
			return err
		}
	}
	return nil
}

// open makes the content of a guest's volumes at the cut readable.
func (s resumedSession) open(ctx context.Context, g *guestCut) (err error) {
	for _, v := range g.volumes {
		if v.objects, err = v.instant.Open(ctx); err != nil {
			return captureFault(err)
		}
	}
	return nil
}

// storeVolume stores a volume as it was at the cut in the repository, then frees its memory.
func (s resumedSession) storeVolume(ctx context.Context, g *guestCut, v *volume, meter *storage.Meter) error {
	if v.mode == round.ModeLive {
		// PutImage waits for reads that have begun, and a disk may hang. This ends them.
		defer context.AfterFunc(ctx, func() { _ = v.instant.Close() })()
	}
	for _, o := range v.objects {
		if err := s.store(ctx, g, v, o, repository.PutOptions{Progress: meter.Object(), Background: s.paced}); err != nil {
			return err
		}
	}
	if err := v.instant.Whole(ctx); err != nil {
		return captureFault(err)
	}
	cost, r := v.instant.Stats(), g.report
	r.WriteFaults += cost.WriteFaults
	r.LongestWaitUs = max(r.LongestWaitUs, uint64(cost.LongestWait.Microseconds()))
	r.CopiedInPauseBytes += uint64(cost.CopiedBytes)
	r.TakenBytes += uint64(cost.TakenBytes)
	r.PeakBufferBytes += uint64(cost.PeakBytes)
	return v.instant.Close()
}

// putOptions completes the options with which an object of a volume is stored.
func (s *session) putOptions(g *guestCut, v *volume, o capture.Object, opt repository.PutOptions) repository.PutOptions {
	opt.Refer, opt.Prefer = manifest.Kind(o.Kind).MayRefer(), g.Bases.Files()
	opt.Fingerprint = v.mode == round.ModeStop // finds unchanged data; a live capture knows it
	if base := v.base.images[keyOf(o)]; base != nil && base.Ref.Size == o.Size() && !s.options.Full {
		opt.Base, opt.Audit, opt.Patch = base, s.options.Audit, o.Kind == storage.KindDiskData || s.lean
	}
	if v.step == stepProtect && !s.options.Full && !s.options.Audit {
		opt.Ahead = g.tracking.ahead.of(o.Name)
	}
	return opt
}

// store stores one object of a volume in the repository.
func (s *session) store(ctx context.Context, g *guestCut, v *volume, o capture.Object, opt repository.PutOptions) error {
	opt.Hashed = s.noteHashed(g, o.Kind)
	image, err := s.writer.PutImage(ctx, o.Source, s.putOptions(g, v, o, opt))
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return fmt.Errorf("store %s %s: %w", o.Kind, o.Name, captureFault(err))
	}
	v.stored = append(v.stored, stored{keyOf(o), image, o.Data().Bytes()})
	return nil
}

// addTo adds the stored objects of a volume to the image and the report of its guest.
func (v *volume) addTo(image *api.GuestImage, report *api.GuestReport) {
	for _, o := range v.stored {
		image.Objects = append(image.Objects, storage.ObjectOf(o.kind, o.name, o.image.Ref))
		if o.kind == storage.KindDiskMap { // it is no data of the guest
			continue
		}
		stats := o.image.Stats
		report.NonZeroBytes += uint64(stats.NonZeroBytes)
		if o.kind == storage.KindMemory {
			report.RawBytes += uint64(stats.RawBytes)
			report.AheadBytes += uint64(stats.AheadBytes)
			continue
		}
		report.RawBytes += uint64(o.dataBytes)
		report.DiskBytes += uint64(o.dataBytes)
		report.DiskReadBytes += uint64(stats.ChangedBytes + stats.SameBytes + stats.AuditedBytes)
	}
}

// captureFault adds the class to an error that occurred while captured memory was stored.
func captureFault(err error) error {
	switch {
	case errors.Is(err, vmm.ErrGone):
		return fault.WithHint(err, "use `fermata rollback` to go back to a checkpoint")
	case errors.Is(err, capture.ErrStalled):
		return fault.Wrap(fault.Deadline, err, "capture")
	case errors.Is(err, uffd.ErrRevoked):
		return fault.Wrap(fault.Aborted, err, "writes were not tracked while the agent hung")
	case errors.Is(err, capture.ErrExposed):
		return fault.WithHint(fault.Wrap(fault.Aborted, err, ""),
			"take the checkpoint again while the guest's balloon stays as it is, or use --mode stop")
	case errors.Is(err, repository.ErrDiverged):
		return fmt.Errorf("audit: a write was not tracked: %w", err)
	case errors.Is(err, repository.ErrBaseGone):
		return fmt.Errorf("the previous checkpoint is no longer in the repository: %w", err)
	case errors.Is(err, vmm.ErrSnapshotBroken) && errors.Is(err, unix.ENOSPC):
		return fault.WithHint(fault.Wrap(fault.NoSpace, err, ""), "free some space below the agent's state_dir, or raise its scratch_mib")
	case errors.Is(err, vmm.ErrSnapshotBroken):
		return fault.Wrap(fault.Aborted, err, "")
	default:
		return err
	}
}
