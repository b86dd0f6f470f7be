package qemu

import (
	"context"
	"errors"
	"io/fs"
	"os"

	"fermata/vmm"
	"fermata/vmm/process"
	"fermata/vmm/qemu/devstate"
	"fermata/vmm/qemu/disk"
	"fermata/vmm/qemu/hardware"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qemu/ramblock"
)

// owner contains everything that depends on who started QEMU. It has one implementation
// for machines that we launched, and one for machines that we adopted.
type owner interface {
	// saving returns the parameters for saving and loading device state.
	saving(mon *monitor.Monitor) devstate.Machine
	// reach corrects the paths of the machine's memory if its files have been removed.
	reach(memory []vmm.Memory) []vmm.Memory
	// disks returns the machine's disks.
	disks(mon *monitor.Monitor) disk.Config
	// refresh enters the machine's current devices and disks into its Fingerprint.
	refresh(ctx context.Context, disks *disk.Disks, d *Fingerprint) error
	// savable returns all reasons why the machine cannot be saved now, or nil.
	savable(ctx context.Context, mon *monitor.Monitor) error
	// stillSavable repeats the check while the guest is paused for a save. To keep the pause
	// short, it checks only for devices that would make the save harm the guest.
	stillSavable(ctx context.Context, mon *monitor.Monitor) error
	// unseenWriters lists what writes the guest's memory without QEMU's page tables.
	unseenWriters(ctx context.Context, mon *monitor.Monitor) ([]error, error)
	// watchdogConnection implements Machine.WatchdogConnection.
	watchdogConnection(ctx context.Context, mon *monitor.Monitor) (*os.File, error)
	// kill kills QEMU, or returns an error if we may not.
	kill(ctx context.Context, proc *process.Process) error
	// remove deletes those of the machine's files that belong to us.
	//
	// Preconditions: QEMU has ended.
	remove() error
}

// owner returns the implementation for this machine.
func (s State) owner() owner {
	if s.Foreign != nil {
		return adopted{s}
	}
	return launched{s}
}

// launched is a machine that we have started. Its devices never change.
type launched struct{ State }

func (o launched) saving(mon *monitor.Monitor) devstate.Machine {
	m := devstate.Machine{
		Monitor: mon, RAMBytes: o.Config.MemoryBytes,
		Memory:        o.memory(),
		Configuration: o.Fingerprint.Machine,
		CheckBlocks:   func([]ramblock.Block) error { return nil },
	}
	if o.Fingerprint.Accel == TCG {
		m.EmulatedCPUs = o.Config.VCPUs
	}
	return m
}

func (o launched) disks(mon *monitor.Monitor) disk.Config {
	c := disk.Config{Monitor: mon, Socket: o.Config.disksPath()}
	for i, d := range o.Config.Disks {
		c.Disks = append(c.Disks, disk.Disk{Name: d.Name, Node: blockNode(i), ReadOnly: d.ReadOnly, Servers: d.servers()})
	}
	return c
}

func (launched) refresh(context.Context, *disk.Disks, *Fingerprint) error { return nil }

func (launched) savable(ctx context.Context, mon *monitor.Monitor) error {
	return hardware.Savable(ctx, mon)
}

func (launched) stillSavable(context.Context, *monitor.Monitor) error { return nil }

// unseenWriters omits the backends of disks and cards, which we have chosen.
func (launched) unseenWriters(ctx context.Context, mon *monitor.Monitor) ([]error, error) {
	return hardware.UnseenDevices(ctx, mon)
}

// watchdogConnection returns nil, because the machine has a second monitor for the watchdog.
func (launched) watchdogConnection(context.Context, *monitor.Monitor) (*os.File, error) {
	return nil, nil
}

func (launched) kill(ctx context.Context, proc *process.Process) error { return proc.Kill(ctx) }

// remove deletes the machine's files, but not those of a later machine in the same directory.
// It deletes the record last, so that the rest can still be found if we die in between.
func (o launched) remove() error {
	for _, f := range o.ramFiles() {
		if !f.isAt(f.Path) {
			continue
		}
		if err := removeFiles(f.Path); err != nil {
			return err
		}
	}
	if err := o.Config.Confine.removeCgroup(); err != nil {
		return err
	}
	now, err := ReadState(o.Config.Dir)
	if errors.Is(err, fs.ErrNotExist) || (err == nil && now.Process() != o.Process()) {
		return nil // an earlier call, or somebody else, has removed the files
	}
	if err != nil {
		return err
	}
	if err := removeFiles(o.Config.cuePaths()...); err != nil {
		return err
	}
	return removeFiles(o.QMPPath, o.WatchdogPath, o.Config.agentPath(), o.Config.toolPath(), o.Config.disksPath(),
		o.Config.consoleSocketPath(), o.Config.migratedPath(), o.Config.migratedPath()+".tmp",
		o.Config.resetsPath(), o.Config.resetsPath()+".tmp", o.Config.statePath()+".tmp", o.Config.statePath())
}

// adopted is a machine that somebody else has started. Its owner may change it at any time.
type adopted struct{ State }

func (o adopted) saving(mon *monitor.Monitor) devstate.Machine {
	m := devstate.Machine{
		Monitor: mon, RAMBytes: o.Config.MemoryBytes, Memory: o.Foreign.Memory,
		CheckBlocks:   func(now []ramblock.Block) error { return ramblock.CheckAdopted(o.Foreign.Memory, now) },
		SharedMonitor: true,
	}
	if o.Foreign.Configuration {
		m.Configuration = o.Fingerprint.Machine
	}
	return m
}

func (adopted) reach(memory []vmm.Memory) []vmm.Memory { return memory }

func (o adopted) disks(mon *monitor.Monitor) disk.Config {
	return disk.Config{Monitor: mon, Others: true, Socket: o.Config.disksPath()}
}

func (adopted) refresh(ctx context.Context, disks *disk.Disks, d *Fingerprint) (err error) {
	if d.Devices, err = hardware.Devices(ctx, disks.Monitor); err == nil {
		d.Disks, err = disks.Fingerprint(ctx)
	}
	return err
}

func (o adopted) savable(ctx context.Context, mon *monitor.Monitor) error {
	blocks, err := ramblock.List(ctx, mon)
	if err != nil {
		return err
	}
	return errors.Join(hardware.Savable(ctx, mon), ramblock.CheckAdopted(o.Foreign.Memory, blocks))
}

func (adopted) stillSavable(ctx context.Context, mon *monitor.Monitor) error {
	return hardware.Savable(ctx, mon)
}

func (adopted) unseenWriters(ctx context.Context, mon *monitor.Monitor) ([]error, error) {
	return hardware.UnseenWriters(ctx, mon)
}

func (adopted) watchdogConnection(ctx context.Context, mon *monitor.Monitor) (*os.File, error) {
	client, err := mon.Client(ctx)
	if err != nil {
		return nil, err
	}
	return client.Dup()
}

func (adopted) kill(context.Context, *process.Process) error { return vmm.ErrForeign }

// remove deletes only our records and the socket of the snapshots.
func (o adopted) remove() error {
	return removeFiles(o.Config.disksPath(), o.Config.resetsPath(), o.Config.resetsPath()+".tmp",
		o.Config.statePath()+".tmp", o.Config.statePath())
}
