package qemu

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/vmm"
	"fermata/vmm/process"
	"fermata/vmm/qemu/blockdev"
	"fermata/vmm/qemu/hardware"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qemu/ramblock"
	"fermata/vmm/qmp"
)

// Foreign holds what we know about an adopted machine.
type Foreign struct {
	Memory []vmm.Memory `json:"memory"`

	// Configuration reports whether the machine expects a configuration section at
	// the start of a migration stream, which is the case unless it was started with
	// send-configuration=off.
	Configuration bool `json:"configuration"`
}

// Adopt returns a handle on a QEMU process that somebody else started. QEMU must
// listen on the QMP socket, and nobody else may use that socket. Adopt does not change
// the machine. The handle supports everything except Kill, because the process is not
// ours, and the console. dir is an existing directory for our record.
//
// Only a machine that was started with -incoming defer can load a device state.
//
// The error wraps vmm.ErrForeign if the machine cannot be adopted, and then gives the
// reason and a remedy.
func Adopt(ctx context.Context, name, socket, dir string) (*Machine, error) {
	m, err := adopt(ctx, name, socket, dir)
	if err != nil {
		return nil, fmt.Errorf("adopt guest %s at %s: %w", name, socket, err)
	}
	return m, nil
}

func adopt(ctx context.Context, name, socket, dir string) (_ *Machine, err error) {
	client, err := qmp.Dial(ctx, socket)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ECONNREFUSED) {
		return nil, fmt.Errorf("%w: no QEMU listens on the socket; start it with -qmp unix:%s,server=on,wait=off: %w", vmm.ErrForeign, socket, err)
	}
	if err != nil {
		return nil, err
	}
	id, err := listener(client)
	if err != nil {
		return nil, errors.Join(err, client.Close())
	}
	proc, err := id.Open()
	if err != nil {
		return nil, errors.Join(err, client.Close())
	}
	mon := monitor.Adopted(proc, socket)
	mon.Use(client)
	defer func() {
		if err != nil {
			err = errors.Join(err, mon.Detach(), proc.Release())
		}
	}()
	d, err := fingerprintForeign(ctx, mon)
	if err != nil {
		return nil, err
	}
	memory, err := ramblock.Written(ctx, mon)
	if err != nil {
		return nil, err
	}
	s := State{
		Version: stateVersion, PID: id.PID, Started: id.Started, BootID: id.BootID,
		QMPPath: socket, WatchdogPath: socket,
		Config:      Config{Name: name, Dir: dir, Save: SaveXen, VCPUs: d.VCPUs, MemoryBytes: d.MemoryBytes},
		Fingerprint: d,
		Foreign:     &Foreign{Memory: memory, Configuration: wantsConfiguration(id.PID)},
	}
	if err := s.owner().savable(ctx, mon); err != nil {
		return nil, err
	}
	if err := s.write(); err != nil {
		return nil, err
	}
	mon.Resets().Begin(s.Config.resetsPath())
	return newMachine(s, proc, mon), nil
}

// listener returns the identity of the QEMU process that listens on the monitor's socket.
func listener(client *qmp.Client) (process.ID, error) {
	peer, err := client.Peer()
	if err != nil {
		return process.ID{}, err
	}
	pid := int(peer.Pid)
	name, isQEMU, err := executable(pid)
	if err != nil {
		return process.ID{}, fmt.Errorf("%w: cannot inspect process %d, which created the socket: %w", vmm.ErrForeign, pid, err)
	}
	if !isQEMU {
		return process.ID{}, fmt.Errorf("%w: the socket was made by process %d (%s), not by QEMU itself; start QEMU with an additional socket: -qmp unix:PATH,server=on,wait=off",
			vmm.ErrForeign, pid, name)
	}
	return process.Identify(pid)
}

// fingerprintForeign returns the machine's Fingerprint, as far as the monitor reports it.
func fingerprintForeign(ctx context.Context, mon *monitor.Monitor) (d Fingerprint, err error) {
	version, err := mon.Version(ctx)
	if err != nil {
		return d, err
	}
	d.QEMU = version.String()
	typeOf := func(path string) (t string, err error) {
		err = mon.Execute(ctx, "qom-get", map[string]string{"path": path, "property": "type"}, &t)
		return t, err
	}
	machine, err := typeOf("/machine")
	if err != nil {
		return d, err
	}
	d.Machine = strings.TrimSuffix(machine, "-machine")
	var cpus []struct {
		Path string `json:"qom-path"`
	}
	if err := mon.Execute(ctx, "query-cpus-fast", nil, &cpus); err != nil {
		return d, err
	}
	if len(cpus) == 0 {
		return d, fmt.Errorf("%w: the machine has no processor", vmm.ErrForeign)
	}
	d.VCPUs = len(cpus)
	cpu, err := typeOf(cpus[0].Path)
	if err != nil {
		return d, err
	}
	d.CPU = strings.TrimSuffix(cpu, "-x86_64-cpu")
	kvm, err := mon.UsesKVM(ctx)
	if err != nil {
		return d, err
	}
	if d.Accel = TCG; kvm {
		d.Accel = KVM
	}
	gap, err := hardware.CPUGap(ctx, mon)
	if err != nil {
		return d, err
	}
	d.setGap(gap)
	var size struct {
		Base    uint64 `json:"base-memory"`
		Plugged uint64 `json:"plugged-memory"`
	}
	if err := mon.Execute(ctx, "query-memory-size-summary", nil, &size); err != nil {
		return d, err
	}
	d.MemoryBytes = size.Base + size.Plugged
	if d.Devices, err = hardware.Devices(ctx, mon); err == nil {
		d.Disks, err = blockdev.List(ctx, mon)
	}
	return d, err
}

// wantsConfiguration reports whether the machine expects a configuration section at the
// start of a migration stream. QMP does not report that, so we look at the command line.
func wantsConfiguration(pid int) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return err != nil || !strings.Contains(string(b), "migration.send-configuration=off")
}
