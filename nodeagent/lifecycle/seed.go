package lifecycle

import (
	"cmp"
	"context"
	"net/netip"
	"path/filepath"
	"slices"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/seed"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/login"
	"fermata/protocol/subnet"
	"fermata/vmm/qemu"
)

// seedDisk is the name of the disk with the seed. Specifications allow no dot in the name of a disk.
const seedDisk = "cloud-init.seed"

// seedPath returns where a guest's seed for cloud-init lies, or "" if it has none. image is nil for a fresh boot.
func seedPath(g *guest.Guest, image *api.GuestImage) string {
	if image == nil && g.Spec.CloudInit == nil || image != nil && savedSeed(image) == nil {
		return ""
	}
	return filepath.Join(g.Dir, storage.BootSeed)
}

func savedSeed(image *api.GuestImage) *api.ImageObject {
	return storage.Find(image, storage.KindBootFile, storage.BootSeed)
}

// placeSeed makes the guest's seed, or takes it from the image. A guest that reboots then finds the same seed.
func (b *builder) placeSeed(ctx context.Context) error {
	g := b.guest
	switch g.Boot.Seed = seedPath(g, b.image); {
	case g.Boot.Seed == "":
		return nil
	case b.image != nil:
		return b.readFile(ctx, savedSeed(b.image), g.Boot.Seed)
	}
	keys := login.Keys{User: cmp.Or(g.Spec.CloudInit.User, "root"), Secret: b.secret}
	if len(keys.Secret) == 0 {
		keys.Secret = login.NewSecret()
	}
	var gateways []netip.Addr
	for _, n := range b.cluster.Record().Gateways {
		if _, attached := n.AddressOf(g.Spec.Name); attached {
			gateways = append(gateways, subnet.Gateway(n.Prefix))
		}
	}
	return seed.WriteWithGateways(g.Boot.Seed, b.cluster.Name, g.Spec, keys, gateways)
}

// withSeed returns disks and, behind them, the guest's seed.
func withSeed(disks []qemu.Disk, g *guest.Guest) []qemu.Disk {
	if g.Boot.Seed == "" {
		return disks
	}
	return append(slices.Clip(disks), qemu.Disk{Name: seedDisk, Path: g.Boot.Seed, Format: qemu.Raw, ReadOnly: true})
}

// seedOf is the inverse of withSeed.
func seedOf(cfg qemu.Config) string {
	if n := len(cfg.Disks); n > 0 && cfg.Disks[n-1].Name == seedDisk {
		return cfg.Disks[n-1].Path
	}
	return ""
}
