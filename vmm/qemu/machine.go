package qemu

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"fermata/imageio/extent"
	"fermata/protocol/wait"
	"fermata/vmm"
	"fermata/vmm/process"
	"fermata/vmm/qemu/cpuid"
	"fermata/vmm/qemu/devstate"
	"fermata/vmm/qemu/disk"
	"fermata/vmm/qemu/hardware"
	"fermata/vmm/qemu/monitor"
	"fermata/vmm/qemu/ramblock"
)

var (
	_ vmm.Machine   = (*Machine)(nil)
	_ vmm.NICHolder = (*Machine)(nil)
	_ vmm.Process   = (*Machine)(nil)

	_ vmm.DiskWatcher     = (*Machine)(nil)
	_ vmm.DiskFlusher     = (*Machine)(nil)
	_ vmm.DiskSnapshotter = (*Machine)(nil)
	_ vmm.Locator         = (*Machine)(nil)
	_ vmm.ToolHolder      = (*Machine)(nil)
	_ vmm.AgentHolder     = (*Machine)(nil)
)

// cleanupTime limits how long we clean up in QEMU after a failed call or in Detach.
const cleanupTime = 2 * time.Second

// tidyEvery is the pause between attempts to remove old snapshots of disks.
const tidyEvery = 10 * time.Second

// Machine is a handle on one running QEMU process. See vmm.Machine for the
// contract of its methods.
//
// Lock order: turn, then the locks of disks, then those of monitor. turn is held during calls
// to the monitor. Callers wait for it with a context.
type Machine struct {
	state   State            // immutable
	owner   owner            // immutable
	proc    *process.Process // immutable
	monitor *monitor.Monitor // immutable
	devices devstate.Machine // immutable
	disks   *disk.Disks      // immutable
	cards   keptCards        // empty unless QEMU's own descriptors are out of reach

	// turn, with weight 1, lets only one of Stop, Continue, SaveDevices and LoadDevices run at
	// a time: after a Continue during a save, RAM and devices would be of different instants.
	turn  *semaphore.Weighted
	saver devstate.Saver // guarded by turn

	reloaded bool // ReloadDevices was called since the last Continue; guarded by turn

	pause atomic.Pointer[monitor.Pause] // from this handle's Stop to its Continue, else nil; changed under turn
	gap   atomic.Pointer[cpuid.Gap]     // nil until it is known; QEMU filters features only when it creates a processor
}

// newMachine returns a handle on the machine of s. It takes ownership of proc and mon.
func newMachine(s State, proc *process.Process, mon *monitor.Monitor) *Machine {
	o := s.owner()
	m := &Machine{
		state: s, owner: o, proc: proc, monitor: mon,
		devices: o.saving(mon), disks: disk.New(o.disks(mon)), turn: semaphore.NewWeighted(1),
	}
	if s.Config.Save == SaveMigrate {
		m.saver = devstate.ByMigration(m.devices, s.Config.migratedPath())
	} else {
		m.saver = devstate.ByXen(m.devices)
	}
	return m
}

// Attach returns a handle on a machine that an earlier process launched. It can
// do everything that the first handle could. The error wraps vmm.ErrGone if the
// process has ended, if another process has its PID, or if the host has been
// rebooted since.
func Attach(ctx context.Context, s State) (*Machine, error) {
	proc, err := s.open()
	if err != nil {
		return nil, fmt.Errorf("attach to guest %s: %w", s.Config.Name, err)
	}
	mon := monitor.New(proc, s.QMPPath, s.LogPath)
	if s.Foreign != nil {
		mon = monitor.Adopted(proc, s.QMPPath)
	}
	mon.Resets().Resume(s.Config.resetsPath())
	m := newMachine(s, proc, mon)
	status, err := m.Status(ctx)
	if err == nil && status == vmm.StatusDead {
		err = m.monitor.Gone()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("attach to guest %s: %w", s.Config.Name, err), m.Detach())
	}
	if err := s.takeBackRAM(); err != nil {
		return nil, errors.Join(fmt.Errorf("attach to guest %s: %w", s.Config.Name, err), m.Detach())
	}
	m.tidyDisks(ctx)
	return m, nil
}

// tidyDisks removes the snapshots that an earlier process has left. The guest runs with them, too, but
// their scratch files grow.
func (m *Machine) tidyDisks(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, cleanupTime)
	defer cancel()
	tidy := func(ctx context.Context) error {
		if err := m.disks.Tidy(ctx); err != nil {
			return err
		}
		return m.disks.Unexport(ctx)
	}
	if tidy(ctx) != nil {
		go keepTidying(tidy)
	}
}

// keepTidying repeats a clean-up that has failed until it succeeds, or until the machine has ended or
// is detached.
func keepTidying(tidy func(context.Context) error) {
	_ = wait.Until(context.Background(), tidyEvery, func() (done bool, err error) { // only its context could end it with an error
		ctx, cancel := context.WithTimeout(context.Background(), cleanupTime)
		defer cancel()
		err = tidy(ctx)
		return err == nil || errors.Is(err, vmm.ErrGone) || errors.Is(err, vmm.ErrDetached), nil
	})
}

// State returns the record that Attach needs.
func (m *Machine) State() State { return m.state }

// Disks returns the machine's disks. Those of an adopted machine must be borrowed there before
// FlushDisks and SnapshotDisk know them.
func (m *Machine) Disks() *disk.Disks { return m.disks }

// Name implements vmm.Machine.
func (m *Machine) Name() string { return m.state.Config.Name }

// PID implements vmm.Process.
func (m *Machine) PID() int { return m.proc.PID() }

// ConsolePath returns the path of the file with the guest's serial output. It is
// empty for an adopted guest.
func (m *Machine) ConsolePath() string { return m.state.ConsolePath }

// Memory implements vmm.Machine.
func (m *Machine) Memory() []vmm.Memory { return m.owner.reach(slices.Clone(m.devices.Memory)) }

// Fingerprint returns the machine's Fingerprint, including the version of the running
// QEMU and the CPU features that the guest lacks.
func (m *Machine) Fingerprint(ctx context.Context) (Fingerprint, error) {
	d, err := m.fingerprint(ctx)
	if err != nil {
		return Fingerprint{}, fmt.Errorf("read the fingerprint of guest %s: %w", m.Name(), err)
	}
	return d, nil
}

func (m *Machine) fingerprint(ctx context.Context) (Fingerprint, error) {
	d := m.state.Fingerprint
	version, err := m.monitor.Version(ctx)
	if err != nil {
		return d, err
	}
	d.QEMU = version.String()
	if m.gap.Load() == nil {
		gap, err := hardware.CPUGap(ctx, m.monitor)
		if err != nil {
			return d, err
		}
		m.gap.Store(&gap)
	}
	d.setGap(m.state.Config.visibleGap(*m.gap.Load()))
	err = m.owner.refresh(ctx, m.disks, &d)
	return d, err
}

// Exited implements vmm.Machine.
func (m *Machine) Exited() <-chan struct{} { return m.proc.Exited() }

// ExitReason returns the reason why the guest has ended, worded to follow its name. It is empty
// while the process is alive.
func (m *Machine) ExitReason() string { return m.monitor.ExitReason() }

// Ending returns how the guest has ended. Call it only after Exited is closed.
func (m *Machine) Ending() vmm.Ending { return m.monitor.Ending() }

// Status implements vmm.Machine.
func (m *Machine) Status(ctx context.Context) (vmm.Status, error) {
	s, err := m.monitor.State(ctx)
	if errors.Is(err, vmm.ErrGone) {
		return vmm.StatusDead, nil
	}
	if err != nil {
		return 0, fmt.Errorf("query status of guest %s: %w", m.Name(), err)
	}
	return monitor.StatusOf(s), nil
}

// Failure returns why the guest has vmm.StatusFailed, worded to follow its name. It is empty if the
// guest has another status, or if QEMU is only saving or loading it.
func (m *Machine) Failure(ctx context.Context) (string, error) {
	s, err := m.monitor.State(ctx)
	if err != nil {
		return "", fmt.Errorf("query status of guest %s: %w", m.Name(), err)
	}
	return monitor.FailureOf(s), nil
}

// Kill implements vmm.Machine.
func (m *Machine) Kill(ctx context.Context) error {
	if m.monitor.Detached() {
		return fmt.Errorf("kill guest %s: %w", m.Name(), vmm.ErrDetached)
	}
	if err := m.owner.kill(ctx, m.proc); err != nil {
		return fmt.Errorf("kill guest %s: %w", m.Name(), err)
	}
	m.monitor.Resets().End()
	m.cards.close()
	if err := errors.Join(m.monitor.Close(), m.owner.remove()); err != nil {
		return fmt.Errorf("clean up after guest %s: %w", m.Name(), err)
	}
	return nil
}

// Detach implements vmm.Machine. If this process launched the machine, QEMU stays
// a zombie after it has ended, until Attach opens a new handle or this process ends.
func (m *Machine) Detach() error {
	ctx, cancel := context.WithTimeout(context.Background(), cleanupTime)
	defer cancel()
	if m.turn.Acquire(ctx, 1) == nil { // now, because the saver may still need the monitor
		m.saver.Close(ctx)
		m.turn.Release(1)
	}
	err := m.monitor.Detach()
	m.closeSaver(ctx)
	m.disks.Close()
	m.cards.close()
	return errors.Join(err, m.proc.Release())
}

// WatchdogConnection returns a duplicate of our monitor connection for the agent's
// watchdog, or nil if the machine has a second monitor for the watchdog. A monitor
// serves one connection at a time, so the watchdog could not connect while a hung
// agent holds it. The caller closes the file.
func (m *Machine) WatchdogConnection(ctx context.Context) (*os.File, error) {
	return m.owner.watchdogConnection(ctx, m.monitor)
}

// Lend implements vmm.Process.
func (m *Machine) Lend(ctx context.Context, file *os.File) (number int, done func() error, err error) {
	client, err := m.monitor.Client(ctx)
	if err != nil {
		return 0, nil, err
	}
	set, err := client.AddFD(ctx, file)
	if err != nil {
		return 0, nil, m.monitor.Explain(ctx, err)
	}
	return set.FD, func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
		defer cancel()
		return m.monitor.Explain(ctx, client.RemoveFD(ctx, set))
	}, nil
}

// Locate implements vmm.Locator.
func (m *Machine) Locate(ctx context.Context, addresses extent.Set) ([]vmm.Part, error) {
	return ramblock.Locate(ctx, m.monitor, m.devices.Memory, addresses)
}

// TAPName returns the name of a card's TAP device, in the network namespace in which the
// device was created.
//
// Source: the "iff" line of a TAP's /proc/PID/fdinfo (tun_chr_show_fdinfo in
// drivers/net/tun.c).
func (m *Machine) TAPName(nic string) (string, error) {
	for i, n := range m.state.Config.NICs {
		if n.Name != nic || !n.TAP {
			continue
		}
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/fdinfo/%d", m.PID(), guestFD(i)))
		if err != nil {
			return "", fmt.Errorf("find the TAP device of network card %s: %w", nic, err)
		}
		for line := range strings.Lines(string(b)) {
			if name, ok := strings.CutPrefix(line, "iff:"); ok {
				return strings.TrimSpace(name), nil
			}
		}
	}
	return "", fmt.Errorf("find the TAP device of network card %s: %w", nic, vmm.ErrUnknownNIC)
}

// NICFiles implements vmm.NICHolder.
func (m *Machine) NICFiles(nic string) (keep, guest *os.File, err error) {
	if m.monitor.Detached() {
		return nil, nil, fmt.Errorf("take the sockets of network card %s: %w", nic, vmm.ErrDetached)
	}
	for i, n := range m.state.Config.NICs {
		if n.Name != nic {
			continue
		}
		keep, err = m.cardFile(keepFD(i), nic+" keep")
		if err != nil {
			return nil, nil, fmt.Errorf("take the sockets of network card %s: %w", nic, err)
		}
		guest, err = m.cardFile(guestFD(i), nic+" guest")
		if err == nil {
			err = errors.Join(datagramSocket(keep), datagramSocket(guest))
		}
		if err != nil {
			keep.Close()
			if guest != nil {
				guest.Close()
			}
			return nil, nil, fmt.Errorf("take the sockets of network card %s: %w", nic, err)
		}
		return keep, guest, nil
	}
	return nil, nil, fmt.Errorf("%w: %s", vmm.ErrUnknownNIC, nic)
}
