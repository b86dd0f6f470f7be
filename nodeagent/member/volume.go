package member

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/nodeagent/capture"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/pages"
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
	way  pages.Way
	step step // step of the guest's cut in which its instant is fixed
	// instead is used if this volume does not support the guest (vmm.ErrUnsupported), or nil.
	instead  *volume
	forecast bool // the session's forecast includes it

	instant capture.Instant  // capture.Nothing until the cut
	objects []capture.Object // content of instant; empty until that is open
	stored  []stored         // objects that are in the repository
}

// stored is an object that is in the repository.
type stored struct {
	kind, name string
	image      *repository.Image
	dataBytes  int64 // size without holes
}

// chooseVolumes decides which parts of a guest are captured, and how. If the requested mode is not
// possible, it returns an error and never chooses another mode.
func (s *session) chooseVolumes(ctx context.Context, g *guestCut) error {
	if err := s.chooseMemory(ctx, g); err != nil {
		return err
	}
	for _, d := range g.disks {
		v := &volume{
			Volume: &capture.Disk{Machine: g.Machine, Name: d.Name, Dir: g.Dir, ScratchBytes: s.scratch / s.writableDisks()},
			way:    pages.Live, step: stepDisks, instant: capture.Nothing{},
		}
		if d.Overlay != "" { // otherwise the disk can only be read through QEMU, whatever the mode
			v.instead = s.copier(g, stepDisks, capture.File{Name: d.Name, Path: d.Overlay, Trim: true})
		}
		if way, _ := pages.PlanWay(s.options.Mode, v.instead != nil, nil); way == pages.Copied { // arm finds obstacles
			v = v.instead
		}
		g.volumes = append(g.volumes, v)
	}
	return nil
}

func (s *session) chooseMemory(ctx context.Context, g *guestCut) error {
	var obstacle error
	if s.options.Mode != round.ModeStop {
		g.tracker, obstacle = g.draft.Track(ctx, func(lost error) (pages.Tracker, error) {
			if lost != nil {
				s.node.Host.Log.Warn("restarting the tracking of writes", "cluster", g.Cluster, "guest", g.Spec.Name, "error", lost)
			}
			return s.node.tracking().Start(ctx, g.Guest, s.budget)
		})
	}
	switch way, err := pages.PlanWay(s.options.Mode, true, obstacle); {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		return fault.Wrap(fault.Invalid, err, "guest %s cannot be captured live", g.Spec.Name)
	case way == pages.Live:
		g.report.Mode = round.ModeLive.String()
		g.volumes = append(g.volumes, &volume{Volume: g.tracker, way: way, step: stepProtect, instant: capture.Nothing{}})
		return nil
	case obstacle != nil:
		g.report.ModeReason = obstacle.Error()
	}
	g.report.Mode = round.ModeStop.String()
	for _, m := range g.Machine.Memory() {
		g.volumes = append(g.volumes, s.copier(g, stepCopy, capture.File{
			Name: m.Name, Path: m.Path, Offset: m.Offset, Size: int64(m.Size), Memory: true,
		}))
	}
	return s.awaitMemory(ctx, g, lazyPatience)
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
func (s *session) copier(g *guestCut, in step, f capture.File) *volume {
	v := &volume{way: pages.Copied, step: in, instant: capture.Nothing{}}
	copier := s.node.Budget.Copier(f, func(ctx context.Context, o capture.Object) error {
		level := hclog.Info
		if os.Geteuid() == 0 { // a user's agent has little memory on purpose, and has said at its start what it lacks
			level = hclog.Warn
		}
		s.node.Host.Log.Log(level, "capture budget is used up; the guest stays paused while this object is stored",
			"cluster", s.cluster.Name, "epoch", s.epoch, "object", o.Name)
		return s.store(ctx, g, v, o, repository.PutOptions{})
	})
	hidden, _ := g.ExcludedMemory.Now()
	copier.Expect(hidden)
	v.Volume = copier
	return v
}

// arm prepares the volumes of one way for the cut, while the guests run.
func (s *session) arm(ctx context.Context, way pages.Way) error {
	return s.each(ctx, "protect", func(ctx context.Context, g *guestCut) error {
		begun := time.Now()
		for i, v := range g.volumes {
			if v.way != way {
				continue
			}
			err := s.beside(func() (err error) {
				if v.step != stepProtect {
					return v.Arm(ctx, true) // it can read all its data anyway
				}
				g.report.BuiltOnRestore, err = g.draft.Arm(ctx)
				g.report.ArmUs = micros(begun)
				return err
			})
			if v.instead != nil && errors.Is(err, vmm.ErrUnsupported) {
				if _, refused := pages.PlanWay(s.options.Mode, true, err); refused != nil {
					return fault.Wrap(fault.Invalid, refused, "guest %s cannot be captured live", g.Spec.Name)
				}
				g.report.DisksReason, g.volumes[i] = err.Error(), v.instead
			} else if err != nil {
				return guest.MachineFault(err)
			}
		}
		if slices.ContainsFunc(g.volumes, func(v *volume) bool { return v.step == stepDisks && v.way == pages.Copied }) {
			return s.awaitOverlays(ctx, g.Guest) // their files are copied
		}
		return nil
	})
}

// beside runs work with a lower priority than the guests, unless the round is final. Then it is in a hurry.
func (s *session) beside(work func() error) error {
	if s.options.Stay > 0 {
		return work()
	}
	return pacer.Background(work)
}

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

func (v *volume) isCopied() bool     { return v.way == pages.Copied }
func (v *volume) isLiveDisk() bool   { return v.way == pages.Live && v.step == stepDisks }
func (v *volume) isLiveMemory() bool { return v.way == pages.Live && v.step != stepDisks }

// open makes the content of some volumes at the cut readable, and returns how many bytes of data they have.
func open(ctx context.Context, volumes []*volume, chosen func(*volume) bool) (data uint64, err error) {
	for _, v := range volumes {
		if !chosen(v) {
			continue
		}
		if v.objects, err = v.instant.Open(ctx); err != nil {
			return 0, captureFault(err)
		}
		for _, o := range v.objects {
			data += uint64(o.Data().Bytes())
		}
	}
	return data, nil
}

// storeVolume stores a volume as it was at the cut in the repository, then frees its memory.
func (s resumedSession) storeVolume(ctx context.Context, g *guestCut, v *volume, meter *storage.Meter) error {
	if v.way == pages.Live {
		// PutImage waits for reads that have begun, and a disk may hang. This ends them.
		defer context.AfterFunc(ctx, func() { _ = v.instant.Close() })()
	}
	for _, o := range v.objects {
		opt := repository.PutOptions{Progress: meter.Sparse(o.Size(), o.Data().Bytes()), Background: s.paced}
		if err := s.store(ctx, g, v, o, opt); err != nil {
			return err
		}
	}
	if err := g.draft.Seal(ctx, v.instant); err != nil {
		return captureFault(err)
	}
	cost, r := v.instant.Stats(), g.report
	r.WriteFaults += cost.WriteFaults
	r.LongestWaitUs = max(r.LongestWaitUs, uint64(cost.LongestWait.Microseconds()))
	r.CopiedInPauseBytes += uint64(cost.CopiedBytes)
	r.TakenBytes += uint64(cost.TakenBytes)
	r.PeakBufferBytes += uint64(cost.PeakBytes)
	r.SpilledBytes += uint64(cost.SpilledBytes)
	return v.instant.Close()
}

// referring lets an object refer to the guest's base images.
func (g *guestCut) referring(o capture.Object, opt repository.PutOptions) repository.PutOptions {
	opt.Refer, opt.Prefer = manifest.Kind(o.Kind).MayRefer(), g.Bases.Files()
	return opt
}

// store stores one object of a volume in the repository.
func (s *session) store(ctx context.Context, g *guestCut, v *volume, o capture.Object, opt repository.PutOptions) error {
	opt.Hashed = s.noteHashed(g, o.Kind)
	image, err := g.draft.Put(ctx, v.way, o, g.referring(o, opt))
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return fmt.Errorf("store %s %s: %w", o.Kind, o.Name, captureFault(err))
	}
	v.stored = append(v.stored, stored{o.Kind, o.Name, image, o.Data().Bytes()})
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
