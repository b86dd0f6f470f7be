package record

import (
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// SetBase sets the content of a disk's base image.
func SetBase(d *api.DiskSpec, ref object.Ref) {
	d.ImageContent = &api.ImageObject{Kind: string(manifest.KindDiskBase), Name: d.Name, Id: ref.ID[:], SizeBytes: uint64(ref.Size)}
}

// RestoreBases gives the disks of a guest the base images that its checkpoint contains. Their names
// may stand for other content by now, or for none.
func RestoreBases(spec *api.GuestSpec, image *api.GuestImage) error {
	for _, d := range spec.Disks {
		if d.Image == "" {
			continue
		}
		if d.ImageContent = baseOf(image, d.Name); d.ImageContent == nil {
			return fault.New(fault.Corrupt, "the base image of disk %s of guest %s is missing", d.Name, spec.Name)
		}
	}
	return nil
}

// baseOf returns the stored base image of a disk, or nil.
func baseOf(image *api.GuestImage, disk string) *api.ImageObject {
	for _, o := range image.GetObjects() {
		if o.GetKind() == string(manifest.KindDiskBase) && o.GetName() == disk {
			// Without the guide, which differs between checkpoints of the same guest.
			return &api.ImageObject{Kind: o.GetKind(), Name: disk, Id: o.GetId(), SizeBytes: o.GetSizeBytes()}
		}
	}
	return nil
}
