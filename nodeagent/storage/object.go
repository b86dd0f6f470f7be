package storage

import (
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Kinds of image objects, as in the manifest.
const (
	KindMemory   = string(manifest.KindMemory)
	KindDiskData = string(manifest.KindDiskData) // see DiskParts
	KindDiskMap  = string(manifest.KindDiskMap)  // see DiskMap
	KindDisk     = string(manifest.KindDisk)
	KindDiskBase = string(manifest.KindDiskBase)
	KindDevices  = string(manifest.KindDevices)
	KindBootFile = string(manifest.KindBootFile)
	KindChannel  = string(manifest.KindChannel)
)

// Names of boot-file objects.
const (
	BootKernel = "kernel"
	BootInitrd = "initrd"
	BootSeed   = "seed"
)

// ChannelConsole names the channel from the console of a job's guest to the job. No NIC can have this name.
const ChannelConsole = "console.out"

// Find returns the object of an image with the given kind and name, or nil if there is none.
func Find(image *api.GuestImage, kind, name string) *api.ImageObject {
	for _, o := range image.GetObjects() {
		if o.Kind == kind && o.Name == name {
			return o
		}
	}
	return nil
}

// ObjectOf returns the manifest's entry for an object that is stored at ref.
func ObjectOf(kind, name string, ref repository.Ref) *api.ImageObject {
	return &api.ImageObject{Kind: kind, Name: name, Id: append([]byte(nil), ref.ID[:]...), SizeBytes: uint64(ref.Size)}
}

// RefOf returns where an object is stored. It is the inverse of ObjectOf.
func RefOf(obj *api.ImageObject) (repository.Ref, error) {
	var ref repository.Ref
	if len(obj.Id) != len(ref.ID) {
		return ref, fault.New(fault.Corrupt, "object %s %s: its ID has %d bytes, want %d", obj.Kind, obj.Name, len(obj.Id), len(ref.ID))
	}
	copy(ref.ID[:], obj.Id)
	ref.Size = int64(obj.SizeBytes)
	return ref, nil
}

// GuidesOf returns the guides of all objects of some guests, for tree.PackList.
func GuidesOf(guests []*api.GuestImage) (guides []string) {
	for _, g := range guests {
		for _, o := range g.GetObjects() {
			guides = append(guides, o.GetGuide())
		}
	}
	return guides
}
