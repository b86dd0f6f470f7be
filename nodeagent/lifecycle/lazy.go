package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/filler"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/joiner"
	"fermata/nodeagent/internal/ram"
	"fermata/nodeagent/pager"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
	"fermata/vmm/descriptor"
	"fermata/vmm/qemu"
	"fermata/vmm/uffd"
)

// lazyMemory reports whether the guest runs before its memory is there.
func (b *builder) lazyMemory() bool {
	way := b.guest.Load.GetWay()
	return way == api.WayLazy || way == api.WayShared
}

// launchLazily starts a QEMU whose missing pages the filler serves. That prepares while QEMU starts.
func (b *builder) launchLazily(ctx context.Context, memDir string) error {
	job, err := b.memoryJob(ctx, memDir)
	if err != nil {
		return err
	}
	var dir string
	served := make(chan error, 1)
	go func() {
		var err error
		dir, err = b.keeper.Lazy.ServeMemory(ctx, b.guest, job)
		_ = b.readDevices(ctx) // restore tries again
		served <- err
	}()
	err = b.launchIn(ctx, memDir)
	if serveErr := <-served; err != nil {
		return err
	} else if serveErr != nil {
		return fallback{serveErr}
	}
	if err := b.aim(ctx, b.launched, dir, job.Memory.Blocks); err != nil {
		return fallback{fmt.Errorf("prepare lazy memory: %w", err)}
	}
	return nil
}

// memoryJob returns the job for the guest's memory, and creates its records.
func (b *builder) memoryJob(ctx context.Context, memDir string) (filler.Job, error) {
	k, g := b.keeper, b.guest
	memory := &pager.Job{}
	if g.Spec.Job == nil { // it leaves nothing on the node
		memory.Touched = k.touchedPath(b.image)
	}
	for _, o := range b.image.Objects {
		if o.Kind != storage.KindMemory {
			continue
		}
		ref, err := storage.RefOf(o)
		if err != nil {
			return filler.Job{}, err
		}
		if uint64(ref.Size) > g.Spec.MemoryBytes {
			return filler.Job{}, fault.New(fault.Mismatch, "memory %s of the image is larger than the guest", o.Name)
		}
		if err := b.reader.CheckBases(ctx, ref); err != nil { // finds them; the filler does not search
			return filler.Job{}, err
		}
		block := pager.Block{
			Name: o.Name, Image: ref, Guide: o.Guide, PageBytes: max(int64(k.HugePageBytes()), int64(os.Getpagesize())),
			Record: joiner.Record(g, len(memory.Blocks)),
		}
		if g.Load.Way == api.WayShared {
			err = k.shareBase(&block, memDir, len(memory.Blocks))
		} else {
			err = block.Begin()
		}
		if err != nil {
			return filler.Job{}, err
		}
		memory.Blocks = append(memory.Blocks, block)
	}
	return filler.Job{
		Packs: b.packs, MorePacksIn: b.morePacksIn, Bases: k.Images.Places(), Memory: memory, Limited: b.limited,
	}, nil
}

// touchedPath returns pager.Job.Touched. It belongs to the checkpoint's cluster, so branches use that of their
// original.
func (k *Keeper) touchedPath(image *api.GuestImage) string {
	cluster, _, _ := strings.Cut(image.Checkpoint, "@")
	if guest.CheckName("cluster", cluster) != nil {
		return ""
	}
	return filepath.Join(k.Host.StateDir, "touched", cluster+"."+image.Guest)
}

// shareBase sets the Base and the Record of block number i. They are hard links in the guest's memory directory, to the
// files of another guest from the same image if there is one. So they disappear with the last guest. A new file
// must fit into the node's memory.
func (k *Keeper) shareBase(block *pager.Block, memDir string, i int) error {
	const recordSuffix = ".arrived"
	name := ram.SharedName(i, block.Image.ID)
	block.Base, block.Record = filepath.Join(memDir, name), filepath.Join(memDir, name+recordSuffix)
	k.room.Lock()
	defer k.room.Unlock()
	guests, err := os.ReadDir(k.Host.MemoryDir)
	if err != nil {
		return err
	}
	for _, other := range guests {
		base := filepath.Join(k.Host.MemoryDir, other.Name(), name)
		if os.Link(base, block.Base) != nil {
			continue
		}
		if os.Link(base+recordSuffix, block.Record) == nil {
			return nil
		}
		if err := os.Remove(block.Base); err != nil { // the other guest is being destroyed
			return err
		}
	}
	if free := k.Host.MemoryFree(); free < block.Image.Size {
		return fallback{fault.New(fault.NoSpace, "sharing its memory takes a further %d MiB, but node %s has %d MiB free",
			block.Image.Size>>20, k.Host.Node, max(free, 0)>>20)}
	}
	if err := os.WriteFile(block.Base, nil, 0o600); err != nil {
		return err
	}
	if err := os.Truncate(block.Base, block.Image.Size); err != nil {
		return err
	}
	k.Host.Memory.CountShared()
	return block.Begin()
}

// aim makes the memory of a machine fault wherever it is missing, and passes it to the job in dir.
func (b *builder) aim(ctx context.Context, m *qemu.Machine, dir string, blocks []pager.Block) (err error) {
	fd, err := uffd.Plant(ctx, uffd.Process{PID: m.PID(), Lend: m.Lend})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, fd.Close()) }()
	var bases []string
	for i, mem := range m.Memory() {
		if len(blocks) != len(m.Memory()) || blocks[i].Name != mem.Name || uint64(blocks[i].Image.Size) != mem.Size {
			return fault.New(fault.Mismatch, "the image has no memory block %s of %d bytes", mem.Name, mem.Size)
		}
		bases = append(bases, blocks[i].Base)
	}
	if b.guest.Load.Way == api.WayShared {
		if m, err = m.OverBases(ctx, bases); err != nil {
			return err
		}
		b.guest.Machine = m
	}
	target := pager.Target{Process: m.State().Process()}
	for _, mem := range m.Memory() {
		addr, err := m.Address(mem)
		if err != nil {
			return err
		}
		all := uffd.Range{Addr: addr, Len: mem.Size}
		if err := errors.Join(fd.RegisterMissing(all), empty(ctx, m.PID(), mem, all)); err != nil {
			return err
		}
		target.Addrs = append(target.Addrs, addr)
	}
	if err := target.Write(dir); err != nil {
		return err
	}
	_ = pager.Announce(ctx, dir) // if the filler has died, its successor finds the target
	return nil
}

// empty drops the pages that QEMU has touched while it started.
func empty(ctx context.Context, pid int, mem vmm.Memory, all uffd.Range) error {
	if mem.OfProcess() {
		return uffd.Discard(ctx, pid, all)
	}
	f, err := os.OpenFile(mem.Path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	err = descriptor.With(f, func(fd int) error {
		return unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, mem.Offset, int64(mem.Size))
	})
	return errors.Join(err, f.Close())
}
