// Package manifest defines the two records that decide an epoch: the manifest, which
// commits a checkpoint, and the tombstone, which records that there is none.
//
// Both are frames (package frame) with a JSON body. Readers ignore fields that they do
// not know. So a field may be added within a version if a reader that ignores it still
// restores the checkpoint correctly. Any other change needs a new version.
package manifest

import (
	"cmp"
	"encoding/json"

	"fermata/imageio/object"
)

// Manifest is the commit record of one checkpoint. Together with the packs that it
// names, it contains everything that is needed to restart the cluster.
type Manifest struct {
	Cluster          string          `json:"cluster"`
	Epoch            uint64          `json:"epoch"`
	CreatedUnixNS    int64           `json:"created_unix_ns"`
	Label            string          `json:"label,omitempty"`
	Spec             []byte          `json:"spec,omitempty"` // cluster specification, opaque here
	FenceToken       uint64          `json:"fence_token"`    // of the coordinator that committed
	ChannelsRecorded bool            `json:"channels_recorded"`
	Networks         json.RawMessage `json:"networks,omitempty"` // networks whose frames were recorded, opaque here
	Guests           []Guest         `json:"guests"`
	Packs            []string        `json:"packs"` // IDs of all packs that a restart needs, hexadecimal
	Stats            Stats           `json:"stats"`
	Report           json.RawMessage `json:"report,omitempty"` // opaque here
}

// Guest is one guest's part of a checkpoint.
type Guest struct {
	Name    string          `json:"name"`
	Node    string          `json:"node"`              // node on which it ran
	Machine json.RawMessage `json:"machine,omitempty"` // description of the machine, opaque here
	Objects []Object        `json:"objects"`
	Report  json.RawMessage `json:"report,omitempty"` // opaque here

	// PoweredOff says that the guest had powered itself off. It has no memory and no devices,
	// and a restart leaves it off.
	PoweredOff bool `json:"powered_off,omitempty"`

	// ExcludedMemory is memory that the guest has excluded from checkpoints: the image
	// has zeros there. The JSON name is that of older manifests.
	ExcludedMemory []Range `json:"confidential,omitempty"`

	// Files are the files that the guest's disks are stored in and that no image
	// contains, the topmost of each disk first. Manifests of earlier versions name
	// none.
	Files []File `json:"files,omitempty"`
}

// Object returns the guest's image with a kind and a name.
func (g *Guest) Object(kind Kind, name string) (_ Object, ok bool) {
	for _, o := range g.Objects {
		if o.Kind == kind && o.Name == name {
			return o, true
		}
	}
	return Object{}, false
}

// File identifies a file by its content.
type File struct {
	Disk           string `json:"disk"` // name of the guest's disk
	Path           string `json:"path"`
	SizeBytes      uint64 `json:"size_bytes"`
	ModifiedUnixNS int64  `json:"modified_unix_ns"` // may be different for a copy elsewhere
	SHA256         string `json:"sha256"`           // hexadecimal
}

// Range is a range of guest-physical memory.
type Range struct {
	Start uint64 `json:"start"` // address
	Bytes uint64 `json:"bytes"`
}

// Object is one image of a guest.
type Object struct {
	Kind      Kind      `json:"kind"`
	Name      string    `json:"name"` // memory block, disk, NIC …; unique for its kind within the guest
	ID        object.ID `json:"id"`
	SizeBytes uint64    `json:"size_bytes"`
	Count     uint64    `json:"count,omitempty"` // frames, for a channel

	// Guide says which of the manifest's packs hold which part of the image; see tree.Guide. It may be empty or wrong.
	Guide string `json:"guide,omitempty"`
	// CopyGuide replaces Guide in a copy of a checkpoint, which has other packs. Guide stays, because earlier releases
	// compare it to recognise a checkpoint that they have copied.
	CopyGuide string `json:"copy_guide,omitempty"`
}

// GuideHere returns the guide to the packs of the manifest that has the image.
func (o Object) GuideHere() string { return cmp.Or(o.CopyGuide, o.Guide) }

// Ref returns the reference to the image.
func (o Object) Ref() object.Ref { return object.Ref{ID: o.ID, Size: int64(o.SizeBytes)} }

// Kind is the kind of an image.
type Kind string

const (
	KindMemory   Kind = "memory"
	KindDiskData Kind = "disk-data" // what the guest reads from a disk, as far as the topmost image file holds it
	KindDiskMap  Kind = "disk-map"  // which parts of the disk that file holds
	KindDisk     Kind = "disk"      // that file, which a guest may have instead of the two above
	KindDiskBase Kind = "disk-base" // what the guest reads from the base image of a disk, if the repository holds that
	KindDevices  Kind = "devices"
	KindBootFile Kind = "boot-file"
	KindChannel  Kind = "channel"
)

// Valid reports whether k is a known kind.
func (k Kind) Valid() bool {
	switch k {
	case KindMemory, KindDiskData, KindDiskMap, KindDisk, KindDiskBase, KindDevices, KindBootFile, KindChannel:
		return true
	default:
		return false
	}
}

// MayRefer reports whether images of this kind may have pages in files outside the repository.
func (k Kind) MayRefer() bool { return k == KindMemory || k == KindDiskData || k == KindDisk }

// Stats summarises the contents of a checkpoint and the time that it took.
type Stats struct {
	RawBytes     uint64            `json:"raw_bytes"`
	NonZeroBytes uint64            `json:"non_zero_bytes"`
	NewBytes     uint64            `json:"new_bytes"`    // non-zero pages stored for the first time
	StoredBytes  uint64            `json:"stored_bytes"` // added to packs, compressed
	TimingsUS    map[string]uint64 `json:"timings_us,omitempty"`
}

// Verdict is the reason why an epoch has no checkpoint.
type Verdict string

const (
	Aborted Verdict = "aborted" // there never was a checkpoint
	Deleted Verdict = "deleted" // the checkpoint was deleted
)

// Tombstone permanently takes the place of a manifest.
type Tombstone struct {
	Cluster string  `json:"cluster"`
	Epoch   uint64  `json:"epoch"`
	Verdict Verdict `json:"verdict"`
	Reason  string  `json:"reason,omitempty"`
}
