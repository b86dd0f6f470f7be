package visit

import (
	"bytes"
	"fmt"
	"os"

	"fermata/experiments/walk/internal/guest"
	"fermata/experiments/walk/internal/model"
	"fermata/protocol/api"
)

// firmwareSpec has a guest that boots from a disk, and one whose disks have nothing to boot.
const firmwareSpec = `name: %[1]s
policies: {pause_budget: %[2]s, skew_budget: 0s}
defaults: {memory: 16MiB, accel: %[3]s}
guests:
  - {name: g1, disks: [{name: boot, path: %[1]s.raw, format: raw%[4]s}]}
  - {name: g2, display: false, disks: [{name: cd, image: base, cdrom: true}, {name: d, size: 1MiB, bus: virtio-scsi}]}
`

// Firmware saves and restores guests without a kernel. The one that cannot boot must say so on its console.
func Firmware(a *Walk) error {
	v := a.Visitor(a.NewName(Prefix))
	disk := v.Rig.Path(v.Cluster + ".raw")
	defer os.Remove(disk)
	spec := fmt.Sprintf(firmwareSpec, v.Cluster, v.PauseBudget, v.Accel, v.Pick("", ", read_only: true"))
	return InTurn(
		func() error { return os.WriteFile(disk, guest.BootDisk(), 0o644) },
		func() error { return v.CreateFrom(spec) },
		func() error { return v.Run("cluster start %s %s", v.Cluster, v.Pick("", "--lazy-disks")) },
		func() error { return v.swapByte(0, 'a') },
		func() error {
			out, err := v.Rig.Command(v.Ctx, "cluster", "console", v.Cluster, "g2").Output()
			if !bytes.Contains(out, []byte(api.NothingToBoot)) {
				return model.FailedStep.Found("a guest has nothing to boot, but its console says %q, %v", out, err)
			}
			return nil
		},
		v.Checkpoint, func() error { return v.swapByte('a', 'b') },
		func() error { return v.Restore("rollback", "", v.Loading()) },
		func() error { return v.swapByte('a', 'c') }, v.Dismiss,
	)
}

// swapByte checks the byte that the first guest keeps, and gives it another.
func (a *Walk) swapByte(want, next byte) error {
	c, err := a.Current()
	if err != nil {
		return err
	}
	got, err := guest.Swap(a.Rig.Console(c.GetGuests()[0].GetNode(), a.Cluster, "g1"), next, a.Patience/3)
	switch {
	case err != nil:
		return model.SilentGuest.Found("guest g1 of %s does not answer: %v", a.Cluster, err)
	case got != want:
		return model.WrongInstant.Found("guest g1 of %s keeps the byte %q, want %q", a.Cluster, got, want)
	}
	return nil
}
