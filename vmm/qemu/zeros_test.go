package qemu_test

import (
	"path/filepath"
	"testing"

	"fermata/imageio/extent"
	"fermata/vmm/qemu"
)

// TestSnapshotDisk_ZerosOfTheInstant changes a sparse disk without a base image before anybody has
// asked where its data is.
func TestSnapshotDisk_ZerosOfTheInstant(t *testing.T) {
	for _, format := range []qemu.DiskFormat{qemu.Raw, qemu.QCOW2} {
		t.Run(string(format), func(t *testing.T) {
			c := smallConfig(t, "sparse")
			c.Disks = []qemu.Disk{{Name: "data", Path: filepath.Join(t.TempDir(), "disk"), Format: format}}
			qemuImg(t, "create", "-q", "-f", string(format), c.Disks[0].Path, "100G")
			m := launch(t, c)
			guestDoes := func(commands ...string) {
				for _, command := range commands {
					must(t, diskIO(t.Context(), m, "data", command))
				}
			}
			guestDoes("write -P 7 0 4M", "discard 3M 1M")
			s, err := prepareSnapshot(t, m)
			must(t, err)
			must(t, s.Fix(t.Context()))
			guestDoes("discard 0 1M", "write -z -u 1M 1M", "write -z 50G 1M")
			e, err := s.Open(t.Context())
			must(t, err)
			if got, want := e.Own.Subtract(e.Zero), extent.Of(extent.Extent{Len: 3 << 20}); !got.Equal(want) {
				t.Errorf("the disk has data in %v, want %v", got, want)
			}
			must(t, s.Close(t.Context()))
		})
	}
}
