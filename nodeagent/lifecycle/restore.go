package lifecycle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/imageio/repository"
	"fermata/imageio/vfs"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/journal"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/vmm"
	"fermata/vmm/descriptor"
)

// Upper limits for the memory that a manifest can make an agent allocate, in bytes.
const (
	maxDeviceState  = 160 << 20 // the driver saves at most two parts of 64 MiB each, plus framing
	maxChannelState = 512 << 20
)

// restore loads the image into a machine that waits for it. Memory comes first, because loading the
// devices reads their rings in guest memory. The devices follow, then the frames that were in
// flight to the guest.
func (b *builder) restore(ctx context.Context) error {
	g := b.guest
	if err := b.checkMachine(ctx); err != nil {
		return err
	}
	for _, mem := range g.Machine.Memory() {
		obj := storage.Find(b.image, storage.KindMemory, mem.Name)
		if obj == nil || obj.SizeBytes != mem.Size {
			return fault.New(fault.Mismatch, "image of guest %s has no memory block %s of %d bytes", g.Spec.Name, mem.Name, mem.Size)
		}
		if b.lazyMemory() {
			continue
		}
		if err := b.restoreMemory(ctx, obj, mem); err != nil {
			return fmt.Errorf("restore memory %s: %w", mem.Name, err)
		}
	}
	if err := b.track(ctx); err != nil {
		b.keeper.Host.Log.Info("the next checkpoint reads all memory of a restored guest", "cluster", g.Cluster, "guest", g.Spec.Name, "reason", err)
	}
	if err := b.readDevices(ctx); err != nil {
		return err
	}
	var loaded vmm.Loaded
	err := b.keeper.Lazy.UnlessDamaged(ctx, g, func(ctx context.Context) (err error) {
		loaded, err = g.Machine.LoadDevices(ctx, b.devices)
		return err
	})
	if err != nil {
		return fmt.Errorf("load device state: %w", guest.MachineFault(err))
	}
	b.noteLacked(loaded)
	if err := b.trackDisks(ctx); err != nil {
		b.keeper.Host.Log.Info("the next checkpoint reads all disks of a restored guest", "cluster", g.Cluster, "guest", g.Spec.Name, "reason", err)
	}
	return b.injectRecorded(ctx)
}

// readDevices sets b.devices, unless it is set.
func (b *builder) readDevices(ctx context.Context) (err error) {
	if b.devices != nil {
		return nil
	}
	obj := storage.Find(b.image, storage.KindDevices, storage.KindDevices)
	if obj == nil {
		return fault.New(fault.Corrupt, "image of guest %s has no device state", b.guest.Spec.Name)
	}
	if b.devices, err = b.readBytes(ctx, obj, maxDeviceState); err != nil {
		return fmt.Errorf("read device state: %w", err)
	}
	return nil
}

// track begins to track the writes to memory that has just been restored, if the guest's checkpoints are live. An
// adopted guest is left alone until its owner asks for one.
func (b *builder) track(ctx context.Context) (err error) {
	if !b.image.GetCapturedLive() || b.guest.Spec.GetAdopt() != "" {
		return nil
	}
	if _, err := b.keeper.Rounds.TrackRestored(ctx, b.guest); err != nil {
		return err
	}
	for _, mem := range b.guest.Machine.Memory() {
		err = errors.Join(err, b.setOrigin(ctx, storage.Find(b.image, storage.KindMemory, mem.Name)))
	}
	return err
}

// trackDisks is track for the disks that were captured live.
func (b *builder) trackDisks(ctx context.Context) error {
	for _, d := range b.guest.Spec.Disks {
		data := storage.Find(b.image, storage.KindDiskData, d.Name)
		if data == nil {
			continue
		}
		own, err := storage.DiskOwn(ctx, b.reader, b.image, d.Name)
		if err != nil {
			return err
		}
		if err := b.guest.Machine.Disks().Begin(ctx, d.Name, own, own); err != nil {
			return err
		}
		if err := b.setOrigin(ctx, data); err != nil {
			return err
		}
	}
	return nil
}

func (b *builder) setOrigin(ctx context.Context, o *api.ImageObject) error {
	ref, err := storage.RefOf(o)
	if err != nil {
		return err
	}
	origin := pages.Origin{Ref: ref, Guide: o.Guide, Packs: b.packs}
	return b.guest.Pages().Restored(ctx, pages.Object{Kind: o.Kind, Name: o.Name}, origin)
}

// injectRecorded queues the frames in the image at the guest's closed gates, ahead of all others.
func (b *builder) injectRecorded(ctx context.Context) error {
	g := b.guest
	for _, n := range g.NICs {
		obj := storage.Find(b.image, storage.KindChannel, n.Name)
		if obj == nil {
			continue // no frame was in flight, or frames were not recorded
		}
		encoded, err := b.readBytes(ctx, obj, maxChannelState)
		if err != nil {
			return fmt.Errorf("read channel state of %s: %w", n.Name, err)
		}
		count, err := b.keeper.Wire.InjectRecorded(g, n, encoded)
		if err != nil {
			return err
		}
		g.Injected += count
	}
	if err := (vfs.OS{}).SyncDir(g.Dir); err != nil {
		return fmt.Errorf("make channel state of guest %s durable: %w", g.Spec.Name, err)
	}
	return nil
}

// noteLacked records for the coordinator's report which memory blocks are missing in a checkpoint
// of an earlier version. It logs them as well, because nobody reads the report if another
// coordinator had to complete the restart.
func (b *builder) noteLacked(loaded vmm.Loaded) {
	lacked := journal.Lacked{Replaced: listBlocks(loaded.Replaced), Missing: listBlocks(loaded.Missing)}
	b.guest.Lacked = lacked
	log := b.keeper.Host.Log.With("cluster", b.cluster.Name, "guest", b.guest.Spec.Name)
	if lacked.Replaced != "" {
		log.Info("checkpoint has no firmware; using this host's", "blocks", lacked.Replaced)
	}
	if lacked.Missing != "" {
		log.Warn("checkpoint lacks some memory blocks, so the guest may not survive a reboot; restart it from a later checkpoint", "blocks", lacked.Missing)
	}
}

// maxBlockList bounds a list of memory blocks, in bytes. The names come from QEMU, which a
// malicious guest may control. There is room for the longest path (PATH_MAX); names of ROMs have
// about 40 bytes.
const maxBlockList = 8 << 10

// listBlocks joins descriptions of memory blocks up to maxBlockList, and appends how many more
// there are.
func listBlocks(blocks []string) string {
	var shown []string
	size := 0
	for i, b := range blocks {
		b = text.Shown(b) // a path may be invalid UTF-8, which protobuf refuses
		if size += len(b) + len(", "); size > maxBlockList {
			shown = append(shown, fmt.Sprintf("%d more", len(blocks)-i))
			break
		}
		shown = append(shown, b)
	}
	return strings.Join(shown, ", ")
}

// checkMachine refuses to restore a state into a machine that differs from the saved one.
func (b *builder) checkMachine(ctx context.Context) error {
	g := b.guest
	is, err := g.Machine.Fingerprint(ctx)
	if err != nil {
		return fmt.Errorf("read the machine's fingerprint: %w", err)
	}
	if err := b.saved.Compatible(is); err != nil {
		return fault.Wrap(fault.Mismatch, err, "guest %s cannot be restored on node %s", g.Spec.Name, b.keeper.Host.Node)
	}
	return nil
}

// restoreMemory writes one memory block to the file that QEMU has mapped. QEMU may have written to
// the memory while it started, so restoreMemory clears it first: the image omits zero pages.
func (b *builder) restoreMemory(ctx context.Context, obj *api.ImageObject, mem vmm.Memory) error {
	f, err := os.OpenFile(mem.Path, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("open memory file: %w", err)
	}
	defer f.Close()
	if mem.OfProcess() {
		if err := zeroData(ctx, f, mem); err != nil {
			return fmt.Errorf("clear memory: %w", err)
		}
		return b.readObject(ctx, obj, processMemory{pid: b.guest.Machine.PID(), start: mem.Addr, size: mem.Size})
	}
	if err := unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, mem.Offset, int64(mem.Size)); err != nil {
		return fmt.Errorf("clear memory file: %w", err)
	}
	// On hugetlbfs, only QEMU's mapping is bound to a NUMA node.
	if (b.guest.Spec.Job != nil || b.guest.Spec.Pin) && b.keeper.QEMU.Untraceable == "" {
		dst, err := throughProcess(b.guest.Machine.PID(), f, mem)
		if err != nil {
			return err
		}
		return b.readObject(ctx, obj, dst)
	}
	var fs unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &fs); err != nil {
		return fmt.Errorf("stat memory file: %w", err)
	}
	if fs.Type != unix.HUGETLBFS_MAGIC {
		return b.fillFile(ctx, obj, f, mem)
	}
	// A file on hugetlbfs can only be written through a mapping (it has no write_iter, see
	// fs/hugetlbfs/inode.c). QEMU's mapping has reserved its pages already.
	mapped, err := unix.Mmap(int(f.Fd()), mem.Offset, int(mem.Size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return fmt.Errorf("map memory file: %w", err)
	}
	return errors.Join(b.readObject(ctx, obj, bytesAt(mapped)), unix.Munmap(mapped))
}

// bytesAt adapts a byte slice to io.WriterAt.
type bytesAt []byte

// WriteAt implements io.WriterAt.
func (b bytesAt) WriteAt(p []byte, off int64) (int, error) {
	if off < 0 || off > int64(len(b)) {
		return 0, io.ErrShortWrite
	}
	n := copy(b[off:], p)
	if n < len(p) {
		return n, io.ErrShortWrite
	}
	return n, nil
}

// zeroData clears the pages of anonymous memory that exist. If it read the others, the kernel would map its
// page of zeros there, and the guest would get no huge pages.
func zeroData(ctx context.Context, f *os.File, mem vmm.Memory) error {
	data, err := descriptor.Data(f, mem.Offset, int64(mem.Size))
	if err != nil {
		return err
	}
	for e := range data.All() {
		at := mem.Offset + e.Off
		if err := zero(ctx, io.NewOffsetWriter(f, at), io.NewSectionReader(f, at, e.Len)); err != nil {
			return err
		}
	}
	return nil
}

// zero clears the memory behind src and dst. It writes only where the memory is not zero already.
func zero(ctx context.Context, dst io.WriterAt, src *io.SectionReader) error {
	var buf, zeros [64 << 10]byte
	for off := int64(0); off < src.Size(); off += int64(len(buf)) {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		n, err := src.ReadAt(buf[:], off)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if bytes.Equal(buf[:n], zeros[:n]) {
			continue
		}
		if _, err := dst.WriteAt(zeros[:n], off); err != nil {
			return err
		}
	}
	return nil
}

// readObject restores an object into dst, which must contain zeros, and reports progress.
func (b *builder) readObject(ctx context.Context, obj *api.ImageObject, dst io.WriterAt) error {
	ref, err := storage.RefOf(obj)
	if err != nil {
		return err
	}
	once := obj.Kind != storage.KindBootFile // guests mostly have the same
	return b.reader.ReadImage(ctx, ref, dst, repository.ReadOptions{DataProgress: b.progress(), Once: once})
}

// progress returns a function that adds how much data of one object is restored to the progress of the guest.
func (b *builder) progress() func(done, total int64) {
	b.metered.Do(func() {
		b.meter = storage.NewMeter(0, func(done, total uint64) {
			b.updates.send(&api.CreateGuestsUpdate{Guest: b.guest.Spec.Name, DoneBytes: done, TotalBytes: total})
		})
	})
	return b.meter.Unforeseen()
}

func (b *builder) readBytes(ctx context.Context, obj *api.ImageObject, limit int64) ([]byte, error) {
	ref, err := storage.RefOf(obj)
	if err != nil {
		return nil, err
	}
	return b.reader.ReadBytes(ctx, ref, limit)
}
