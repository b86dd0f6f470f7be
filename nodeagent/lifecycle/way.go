package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/imageio/repository"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/vmm/uffd"
)

// wayFor returns how the memory of a guest gets into a new QEMU. It refuses lazy memory that is not possible. reader
// is that of the request.
func (k *Keeper) wayFor(
	req *api.CreateGuestsRequest, spec *api.GuestSpec, image *api.GuestImage, reader *repository.Reader,
) (*api.GuestLoad, error) {
	load := &api.GuestLoad{Guest: spec.Name, Way: api.WayEager}
	asked := req.Memory == api.MemoryLoading_MEMORY_LOADING_LAZY
	if image.GetPoweredOff() || !asked && req.Memory != api.MemoryLoading_MEMORY_LOADING_AUTO {
		return load, nil
	}
	obstacle := k.lazyObstacle(spec)
	switch {
	case obstacle != nil && asked:
		return nil, fault.WithHint(fault.Wrap(fault.Mismatch, obstacle, "guest %s cannot have lazy memory on node %s",
			spec.Name, k.Host.Node), "leave out --lazy")
	case obstacle != nil:
		load.Reason = text.OneLine(obstacle)
	case req.ShareMemory && k.mayShare(spec):
		load.Way = api.WayShared
	case asked:
		load.Way = api.WayLazy
	case k.AnonymousRAM:
		load.Reason = "anonymous memory would lose its huge pages"
	case memoryData(image, reader) >= lazyFrom:
		load.Way = api.WayLazy
	}
	return load, nil
}

// memoryData returns how many bytes of an image's memory are not zeros, or its whole size if that is not known.
func memoryData(image *api.GuestImage, reader *repository.Reader) (sum int64) {
	for _, o := range image.GetObjects() {
		if ref, err := storage.RefOf(o); err == nil && o.Kind == storage.KindMemory {
			bytes, known := reader.DataBytes(ref)
			if !known {
				bytes = ref.Size
			}
			sum += bytes
		}
	}
	return sum
}

// lazyObstacle returns why a guest cannot have lazy memory on this node, or nil.
func (k *Keeper) lazyObstacle(spec *api.GuestSpec) error {
	switch {
	case spec.Adopt != "":
		return errors.New("it is adopted")
	case k.AnonymousRAM:
		return uffd.ProbeAnonymous()
	case k.HugePageBytes() > 2<<20:
		return errors.New("its pages are larger than 2 MiB")
	case k.HugePageBytes() == 0 && hasTransparentHugePages(k.Host.MemoryDir):
		// Before Linux 6.4, khugepaged fills the missing pages of such a file with zeros (collapse_file).
		return errors.New("memory_dir is a tmpfs with transparent huge pages")
	}
	return uffd.ProbeShared()
}

// mayShare reports whether a guest's memory may be a private mapping of a file that others map, too. The pages of that
// file would count for no job, and lie on any NUMA node.
func (k *Keeper) mayShare(spec *api.GuestSpec) bool {
	return !k.AnonymousRAM && k.HugePageBytes() == 0 && !spec.Pin && spec.Job == nil && spec.User == nil
}

// hasTransparentHugePages reports whether files on the tmpfs of dir may get huge pages (tmpfs(5)).
func hasTransparentHugePages(dir string) bool {
	mode, _ := os.ReadFile("/sys/kernel/mm/transparent_hugepage/shmem_enabled") // a kernel may lack them
	if strings.Contains(string(mode), "[force]") {
		return true
	}
	var st unix.Stat_t
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil || unix.Stat(dir, &st) != nil {
		return true
	}
	device := fmt.Sprintf("%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev))
	for line := range strings.Lines(string(mounts)) {
		if f := strings.Fields(line); len(f) > 2 && f[2] == device && strings.Contains(f[len(f)-1], "huge=") {
			return true // the kernel does not list huge=never
		}
	}
	return false
}

// fallback is the error of a way to restore a guest that a slower one need not share.
type fallback struct{ error }

func (f fallback) Unwrap() error { return f.error }

// build creates the guest in the fastest way that works.
func (b *builder) build(ctx context.Context, req *api.CreateGuestsRequest) (err error) {
	g := b.guest
	if b.image == nil {
		return b.make(ctx)
	}
	if b.image.PoweredOff {
		return b.makeFinished(ctx)
	}
	fresh, err := b.keeper.wayFor(req, g.Spec, b.image, b.reader)
	if err != nil {
		return err
	}
	if b.notKept != nil {
		fresh.Reason = text.OneLine(b.notKept)
	}
	var ways []*api.GuestLoad
	if b.kept != nil {
		ways = append(ways, &api.GuestLoad{Guest: g.Spec.Name, Way: api.WayInPlace})
	}
	if ways = append(ways, fresh); fresh.Way != api.WayEager && req.Memory != api.MemoryLoading_MEMORY_LOADING_LAZY {
		ways = append(ways, &api.GuestLoad{Guest: g.Spec.Name, Way: api.WayEager})
	}
	b.limited, b.copied = req.Memory == api.MemoryLoading_MEMORY_LOADING_LAZY, req.NewGeneration
	for i, way := range ways {
		if g.Load = way; i > 0 {
			b.keeper.Host.Log.Warn("restoring a guest in a slower way", "cluster", g.Cluster, "guest", g.Spec.Name,
				"way", way.Way, "reason", err)
			way.Reason = text.OneLine(err)
			if err := b.reset(ctx); err != nil {
				return err
			}
		}
		if err = b.make(ctx); !errors.As(err, new(fallback)) || ctx.Err() != nil {
			break
		}
	}
	return err
}

// reset ends the machine of an attempt that has failed.
func (b *builder) reset(ctx context.Context) error {
	g := b.guest
	if b.tracked != nil {
		if err := b.tracked.Close(); err != nil {
			return err
		}
	}
	b.tracked, b.kept = nil, nil
	if g.Machine != nil {
		if err := errors.Join(g.Machine.Kill(ctx), g.Detach()); err != nil {
			return err
		}
	}
	g.Machine, g.NICs, g.Injected = nil, nil, 0
	return b.keeper.Wire.LeaveGuest(g)
}
