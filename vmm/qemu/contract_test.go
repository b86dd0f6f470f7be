package qemu_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"fermata/imageio/extent"
	"fermata/protocol/mustrun"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/probe"
	"fermata/vmm/qmp"
	"fermata/vmm/vmmtest"
)

// machineType is the newest versioned type that every supported QEMU knows.
const machineType = "pc-q35-7.2"

func TestContract_TCG(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	vmmtest.Run(t, rig(t, qemu.TCG, qemu.SaveXen))
}

func TestContract_KVM(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.KVM)
	vmmtest.Run(t, rig(t, qemu.KVM, qemu.SaveXen))
}

func TestContract_TCGMigrate(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	vmmtest.Run(t, rig(t, qemu.TCG, qemu.SaveMigrate))
}

func TestContract_KVMMigrate(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.KVM)
	vmmtest.Run(t, rig(t, qemu.KVM, qemu.SaveMigrate))
}

func TestDiskContract(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	vmmtest.RunDisks(t, rig(t, qemu.TCG, qemu.SaveXen))
}

func rig(t *testing.T, accel qemu.Accel, save qemu.SaveMethod) vmmtest.Driver {
	t.Helper()
	info, err := probe.Binary(t.Context(), "", nil)
	if err != nil {
		t.Fatal(err)
	}
	kernel := programFile(t)
	var confine qemu.Confinement
	if os.Geteuid() == 0 && accel == qemu.TCG { // another user may have no access to /dev/kvm
		confine = confined(t)
	}
	config := func(s vmmtest.Spec) qemu.Config {
		var disks []qemu.Disk
		for _, d := range s.Disks {
			overlay := filepath.Join(t.TempDir(), d.Name)
			qemuImg(t, "create", "-q", "-f", "qcow2", "-F", "raw", "-b", d.Base, overlay)
			disks = append(disks, qemu.Disk{
				Name: d.Name, Path: overlay, Format: qemu.QCOW2, ReadOnly: d.ReadOnly, Backing: &qemu.Image{Path: d.Base, Format: qemu.Raw},
			})
		}
		return qemu.Config{
			Name: s.Name, Accel: accel, Machine: machineType, CPU: "qemu64",
			MemoryBytes: vmmtest.ProgramMemory, VCPUs: 1, Kernel: kernel, Disks: disks,
			NICs: []qemu.NIC{{Name: s.NIC, MAC: s.MAC, File: s.File, Keep: s.Keep}},
			Dir:  s.Dir, MemoryDir: s.MemoryDir, Incoming: s.Incoming, Save: save, Info: &info, Confine: confine,
		}
	}
	return vmmtest.Driver{
		MemoryDir: "/dev/shm",
		Launch: func(ctx context.Context, s vmmtest.Spec) (vmmtest.Guest, error) {
			m, err := qemu.Launch(ctx, config(s))
			if err != nil {
				return vmmtest.Guest{}, err
			}
			return guest(m), nil
		},
		LaunchBroken: func(ctx context.Context, s vmmtest.Spec) error {
			c := config(s)
			// Only QEMU itself notices this, after RAM, sockets and the process were created.
			c.CPU += ",fermata-absent=on"
			m, err := qemu.Launch(ctx, c)
			if err == nil {
				return errors.Join(errors.New("the broken machine was launched"), m.Kill(ctx))
			}
			return err
		},
		Crash: func(g vmmtest.Guest) error {
			return syscall.Kill(g.Machine.(vmm.Process).PID(), syscall.SIGKILL)
		},
	}
}

func guest(m *qemu.Machine) vmmtest.Guest {
	return vmmtest.Guest{
		Machine: m,
		Console: m.ConsolePath(),
		Reattach: func(ctx context.Context) (vmmtest.Guest, error) {
			again, err := qemu.Attach(ctx, m.State())
			if err != nil {
				return vmmtest.Guest{}, err
			}
			return guest(again), nil
		},
		WriteDisk: func(ctx context.Context, disk string, value byte, where extent.Extent) error {
			return diskIO(ctx, m, disk, fmt.Sprintf("write -P %d %d %d", value, where.Off, where.Len))
		},
		Leftovers: m.SnapshotParts,
	}
}

// diskIO runs commands of qemu-io on a disk, as requests of the guest.
func diskIO(ctx context.Context, m *qemu.Machine, disk string, commands ...string) error {
	mon, err := qmp.Dial(ctx, m.State().WatchdogPath)
	if err != nil {
		return err
	}
	defer mon.Close()
	var calls []*qmp.Call
	for _, command := range commands {
		calls = append(calls, &qmp.Call{Name: "human-monitor-command", Arguments: map[string]string{
			"command-line": fmt.Sprintf("qemu-io -d /machine/peripheral/disk-%s/virtio-backend %q", disk, command),
		}})
	}
	return mon.Batch(ctx, calls...)
}

func programFile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "program")
	if err := os.WriteFile(path, vmmtest.Program(), 0o644); err != nil {
		t.Fatal(err)
	}
	return path
}
