package pages

import (
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"fermata/internal/provenance"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
)

// Running is what a node knows about a guest without asking its QEMU.
type Running struct {
	Spec          *api.GuestSpec
	Image         *api.GuestImage // the last one that was made of it, or restored into it; may be nil
	Bridged       bool            // it has a card on a bridge
	DisksArriving bool
	MemoryAstray  bool // memory is missing, and will not come from the checkpoint in question
}

// Keepable returns why the QEMU of a guest cannot run an image with a specification, or nil.
func Keepable(g Running, spec *api.GuestSpec, image *api.GuestImage) error {
	switch {
	case g.Spec.GetAdopt() != "", image.GetPoweredOff(),
		storage.Find(image, storage.KindDevices, storage.KindDevices) == nil:
		return errors.New("it is adopted, or had powered off")
	case g.Bridged:
		return errors.New("it has a card on a bridge")
	case g.DisksArriving:
		return errors.New("its disks are still arriving")
	case g.MemoryAstray:
		return errors.New("its memory is still arriving from another checkpoint, or does not arrive")
	case !sameMachine(g.Spec, spec):
		return errors.New("its specification differs from that of the checkpoint")
	case g.Image == nil || !sameFiles(g.Image, image):
		return errors.New("its boot files or base images differ from those of the checkpoint")
	case slices.ContainsFunc(image.Objects, func(o *api.ImageObject) bool { return o.Kind == storage.KindDisk }):
		return errors.New("the checkpoint has copied its disks as files, as mode stop does")
	}
	return nil
}

// sameMachine reports whether two specifications of a guest ask for the same QEMU.
func sameMachine(a, b *api.GuestSpec) bool {
	a, b = proto.CloneOf(a), proto.CloneOf(b)
	for _, s := range []*api.GuestSpec{a, b} { // for a restored guest, these follow from its image
		s.Accel, s.Firmware, s.Display, s.Rng, s.Vmgenid, s.CloudInit = "", "", false, false, false, nil
	}
	for _, d := range slices.Concat(a.Disks, b.Disks) {
		if d.ImageContent != nil { // a start and a restart name it differently
			d.ImageContent = &api.ImageObject{Id: d.ImageContent.Id}
		}
	}
	return proto.Equal(a, b)
}

// sameFiles reports whether two images of a guest have the same files that QEMU only reads.
func sameFiles(a, b *api.GuestImage) bool {
	list := func(image *api.GuestImage) (files []string) {
		for _, o := range image.Objects {
			if o.Kind == storage.KindBootFile && o.Name != provenance.BindsDisk || o.Kind == storage.KindDiskBase {
				files = append(files, fmt.Sprintf("%s %s %x", o.Kind, o.Name, o.Id))
			}
		}
		for _, f := range image.Files {
			files = append(files, fmt.Sprintf("%s %x", f.Disk, f.Sha256))
		}
		slices.Sort(files)
		return files
	}
	return slices.Equal(list(a), list(b))
}
