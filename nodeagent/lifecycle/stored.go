package lifecycle

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/nodeagent/basecache"
	"fermata/nodeagent/filler"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/lazyfile"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm/qcow2"
	"fermata/vmm/qemu"
	"fermata/vmm/qmp"
)

// lazyFrom is the amount of data from which a base image is lazy by default. Less is copied in under
// a second, which is not worth the guest's dependence on the repository.
const lazyFrom = 64 << 20

// loading returns when the disks of a request are copied. It refuses lazy disks that are not possible.
func (k *Keeper) loading(req *api.CreateGuestsRequest) (api.DiskLoading, error) {
	if _, known := api.DiskLoading_name[int32(req.Disks)]; !known {
		return 0, fault.New(fault.Invalid, "disk loading %d is unknown to this version of Fermata", req.Disks)
	}
	asked := req.Disks == api.DiskLoading_DISK_LOADING_LAZY
	for _, spec := range req.Guests {
		if err := ownerOf(spec).checkLazy(spec); asked && err != nil {
			return 0, err
		}
	}
	switch {
	case !k.QEMU.Version.Less(qmp.Version{Major: 7, Minor: 2}):
		return req.Disks, nil
	case asked:
		return 0, fault.New(fault.Mismatch, "lazy disks need QEMU 7.2 or newer, but node %s has %s; leave out --lazy-disks", k.Host.Node, k.QEMU.Version)
	default:
		return api.DiskLoading_DISK_LOADING_EAGER, nil
	}
}

// isLazy reports whether an overlay with so many bytes of data is copied while the guest runs. By
// default it is not, so that a restart finds damage while it can still choose an older checkpoint.
func (b *builder) isLazy(bytes int64) bool {
	return b.loading == api.DiskLoading_DISK_LOADING_LAZY && bytes > 0
}

// isLazyBase is like isLazy for a base image, which older checkpoints share.
func (b *builder) isLazyBase(bytes int64) bool {
	return b.isLazy(bytes) || b.loading == api.DiskLoading_DISK_LOADING_AUTO && bytes >= lazyFrom
}

// storedBases returns the base images in the repository that the guests of req use, each once.
func storedBases(req *api.CreateGuestsRequest) (refs []repository.Ref) {
	for _, spec := range req.Guests {
		for _, d := range spec.Disks {
			if ref, err := storedBase(d); err == nil && !slices.Contains(refs, ref) {
				refs = append(refs, ref)
			}
		}
	}
	return refs
}

func storedBase(d *api.DiskSpec) (repository.Ref, error) {
	if d.GetImageContent() == nil {
		return repository.Ref{}, fault.New(fault.Invalid, "the request lacks the content of image %s", d.GetImage())
	}
	return storage.RefOf(d.ImageContent)
}

// toRead returns the objects that Create reads, by guest. They include each base image once, unless
// the node has it. toRead adds the space that the cache can contribute to s.
func (k *Keeper) toRead(req *api.CreateGuestsRequest, s *space) (images []*api.GuestImage, err error) {
	bases := storedBases(req)
	freed, err := k.Bases.Spare(bases)
	for i, spec := range req.Guests {
		image := &api.GuestImage{Guest: spec.Name}
		if len(req.Images) > 0 {
			image.Objects = slices.DeleteFunc(slices.Clone(req.Images[i].Objects), func(o *api.ImageObject) bool { return o.Kind == storage.KindDiskBase })
		}
		for _, d := range spec.Disks {
			ref, _ := storedBase(d) // that of a disk without one is not among bases
			at := slices.Index(bases, ref)
			if at < 0 {
				continue
			}
			bases = slices.Delete(bases, at, at+1)
			if complete, taken := k.Bases.Has(ref); !complete {
				image.Objects, freed = append(image.Objects, d.ImageContent), freed+taken
			}
		}
		images = append(images, image)
	}
	s.state.freed += uint64(freed)
	return images, err
}

// openStored returns the node's copy of a disk's base image in the repository.
func (b *builder) openStored(ctx context.Context, spec *api.DiskSpec) (*qemu.Image, error) {
	ref, err := storedBase(spec)
	if err != nil {
		return nil, err
	}
	link := filepath.Join(b.guest.Dir, hostfile.BaseLink(spec.Name))
	complete, err := b.keeper.Bases.Provide(ctx, basecache.Request{
		Image: ref, Reader: b.reader, Link: link, Lazy: b.isLazyBase, DataProgress: b.progress(),
	})
	base := &qemu.Image{Path: link, Format: qemu.Raw}
	if err == nil && !complete {
		base.Server, err = b.serve(ctx, filler.Job{Disk: spec.Name, Path: b.keeper.Bases.Path(ref), Image: ref, Parts: []extent.Extent{{Len: ref.Size}}})
	}
	if err == nil {
		base.File, err = os.Open(link)
	}
	if err != nil {
		return nil, fmt.Errorf("image %s: %w", spec.Image, err)
	}
	return base, nil
}

// serve has a file filled while the guest runs, and returns its qemu.Image.Server.
func (b *builder) serve(ctx context.Context, job filler.Job) (string, error) {
	if err := b.reader.CheckBases(ctx, job.Image); err != nil { // finds them; the filler does not search
		return "", err
	}
	for _, o := range b.image.GetObjects() {
		if ref, _ := storage.RefOf(o); ref == job.Image {
			job.Guide = o.Guide
		}
	}
	job.Packs, job.MorePacksIn, job.Bases = b.packs, b.morePacksIn, b.keeper.Images.Places()
	return b.keeper.Lazy.Serve(ctx, b.guest, job)
}

// remainder is the data that an overlay's file still lacks when its guest begins to run.
type remainder struct {
	job     filler.Job // says where the data is
	missing extent.Set // of the file
}

// remainderOf returns the remainder of an overlay that has only its tables.
func remainderOf(layout *qcow2.Layout, data *api.ImageObject) (*remainder, error) {
	ref, err := storage.RefOf(data)
	parts := layout.Data()
	return &remainder{
		job:     filler.Job{Image: ref, Start: layout.TableBytes(), Parts: slices.Collect(parts.All())},
		missing: extent.Of(extent.Extent{Off: layout.TableBytes(), Len: parts.Bytes()}),
	}, err
}

// restoreOverlayFile restores an overlay that the image holds as a file. If it is lazy, that is only
// its header, which must be checked before QEMU reads it.
func (b *builder) restoreOverlayFile(ctx context.Context, path string, file *api.ImageObject) (*remainder, error) {
	ref, err := storage.RefOf(file)
	if err != nil {
		return nil, err
	}
	head := make([]byte, qcow2.MaxHeaderBytes)
	if !b.isLazy(ref.Size - int64(len(head))) {
		return nil, b.readFile(ctx, file, path)
	}
	image, err := b.reader.Open(ctx, ref)
	if err != nil {
		return nil, err
	}
	rest := &remainder{job: filler.Job{Image: ref, Parts: []extent.Extent{{Len: ref.Size}}}}
	if rest.missing, err = image.Data(ctx); err != nil {
		return nil, err
	}
	rest.missing.Remove(extent.Extent{Len: int64(len(head))})
	if _, err := image.ReadAt(ctx, head, 0); err != nil {
		return nil, err
	}
	if err := os.WriteFile(path, head, 0o600); err != nil {
		return nil, err
	}
	return rest, os.Truncate(path, ref.Size)
}

// serveOverlay has the remainder of an overlay fetched while the guest runs, and returns its
// qemu.Disk.Server.
func (b *builder) serveOverlay(ctx context.Context, d qemu.Disk, rest *remainder) (string, error) {
	if err := hostfile.WidenOverlay(d); err != nil {
		return "", err
	}
	if err := lazyfile.Begin(d.Path, rest.missing); err != nil {
		return "", err
	}
	rest.job.Disk, rest.job.Path, rest.job.Writable = d.Name, d.Path, true
	return b.serve(ctx, rest.job)
}
