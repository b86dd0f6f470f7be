package lifecycle

import (
	"errors"
	"os"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"fermata/imageio/repository"
	"fermata/nodeagent/internal/joiner"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/uffd"
)

// waysFor gathers the facts for pages.PlanLoad. reader is that of the request.
func (k *Keeper) waysFor(
	req *api.CreateGuestsRequest, spec *api.GuestSpec, image *api.GuestImage, reader *repository.Reader, e earlier,
) ([]pages.Load, error) {
	var notHuge error
	if k.AnonymousRAM {
		notHuge = joiner.Obstacle()
	}
	ways, err := pages.PlanLoad(pages.LoadFacts{
		Asked: req.Memory, Kept: e.kept != nil, NotKept: e.notKept, NotLazy: k.lazyObstacle(spec),
		Shareable: req.ShareMemory && k.mayShare(spec), NotHuge: notHuge, DataBytes: memoryData(image, reader),
	})
	if err != nil {
		return nil, fault.WithHint(fault.Wrap(fault.Mismatch, err, "guest %s cannot have lazy memory on node %s",
			spec.Name, k.Host.Node), "leave out --lazy")
	}
	return ways, nil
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
	case k.QEMU.Untraceable != "":
		return errors.New(k.QEMU.Untraceable)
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
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil || unix.Stat(dir, &st) != nil {
		return true
	}
	return slices.ContainsFunc(mounts, func(m *mountinfo.Info) bool { // the kernel does not list huge=never
		return unix.Mkdev(uint32(m.Major), uint32(m.Minor)) == st.Dev && strings.Contains(m.VFSOptions, "huge=")
	})
}
