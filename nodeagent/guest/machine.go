package guest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/devstate"
	"fermata/vmm/qemu/disk"
)

// Machine is the virtual machine of a guest, as the agent uses it.
type Machine interface {
	vmm.Machine
	vmm.NICHolder
	vmm.Process
	vmm.AgentHolder
	vmm.Locator
	vmm.ToolHolder
	vmm.DiskWatcher
	vmm.DiskFlusher
	vmm.DiskSnapshotter
	Breakable

	// Fingerprint returns the properties that a machine must have to restore this guest.
	Fingerprint(ctx context.Context) (qemu.Fingerprint, error)
	// State returns the record by which a later agent can find the machine.
	State() qemu.State
	// Disks returns the machine's disks, for borrowing those of an adopted guest.
	Disks() *disk.Disks
	// ReadySave prepares for SaveDevices while the guest runs. It returns an error if the machine
	// cannot be saved.
	ReadySave(ctx context.Context) error
	// ReadyPause does a part of the pause's work beforehand; an error only makes the pause longer. ForgetPause
	// discards what is left of that work.
	ReadyPause(ctx context.Context) error
	ForgetPause()
	// StillPaused reports whether nobody has resumed the guest since Stop.
	StillPaused(ctx context.Context) (bool, error)
	// CaptureDevices is SaveDevices, but leaves to its result what can be done after the pause.
	CaptureDevices(ctx context.Context) (devstate.Captured, error)
	// CanReloadDevices, Abandon and ReloadDevices load a device state into a machine that has run.
	CanReloadDevices(ctx context.Context, state []byte) error
	Abandon(ctx context.Context) error
	ReloadDevices(ctx context.Context, state []byte) error
	// DiskSizes returns the size of each disk in bytes, by its name.
	DiskSizes(ctx context.Context) (map[string]int64, error)
	// FlushAside is like FlushDisks, but may be called at any time, and needs no EndFlushes.
	FlushAside(ctx context.Context) error
	// EndFlushes removes what FlushDisks has added to the machine. Until then, no disk can be resized.
	EndFlushes(ctx context.Context) error
	// Trackable returns nil if the guest's memory can be captured live, else the reason why not.
	Trackable(ctx context.Context) error
	// ExitReason returns why the guest has ended, as a sentence with "it" for the guest, or "" if
	// it has not ended.
	ExitReason() string
	// Ending returns how the guest has ended. Call it only after Exited is closed.
	Ending() vmm.Ending
	// Resets returns the resets of the present incarnation. WasReset tells one receiver of new ones.
	Resets() vmm.Resets
	WasReset() <-chan struct{}
	// Failure returns why the guest has vmm.StatusFailed, worded like ExitReason. It returns "" if
	// the guest has another status, or will leave this one by itself.
	Failure(ctx context.Context) (string, error)
	// ConsolePath returns the file with the guest's console output, or "" if there is none.
	ConsolePath() string
	// DialConsole connects to the guest's serial port.
	DialConsole(ctx context.Context) (net.Conn, error)
	// DialKeyboard is DialConsole without output. Each write must be one byte.
	DialKeyboard(ctx context.Context) (net.Conn, error)
	// LeaveServer makes the machine use the file of a lazy disk directly. If done is false, the caller
	// tries again later.
	LeaveServer(ctx context.Context, server string) (done bool, err error)
	// TAPName returns the name of the TAP device of a NIC that is on a bridge.
	TAPName(nic string) (string, error)
	// TAPFiles returns copies of the queues of a NIC's TAP device.
	TAPFiles(nic string) ([]*os.File, error)
	// WatchdogConnection returns a connection to the machine for the watchdog, or nil if the
	// watchdog can open its own.
	WatchdogConnection(ctx context.Context) (*os.File, error)
}

var _ Machine = (*qemu.Machine)(nil)

// Attach connects to the guest's process and sets g.Machine, unless that is set already. It returns
// vmm.ErrGone if there is no process to connect to.
//
// Preconditions: the caller has the cluster's turn.
func (g *Guest) Attach(ctx context.Context) error {
	if g.Machine != nil {
		return nil
	}
	if g.Process.PID == 0 {
		return fmt.Errorf("find machine: %w", vmm.ErrGone)
	}
	m, err := qemu.Attach(ctx, g.Process)
	if err != nil {
		return fmt.Errorf("find machine: %w", err)
	}
	g.Machine = m
	return nil
}

// Detach closes the connection to the guest's process, if there is one. It does not end the process.
//
// Preconditions: the caller has the cluster's turn.
func (g *Guest) Detach() error {
	if g.Machine == nil {
		return nil
	}
	return errors.Join(g.Pages().Close(), g.Machine.Detach())
}

// StorageUses lists the storage of an adopted machine's disks, as far as it can be identified.
func StorageUses(machine qemu.Fingerprint) (uses []*api.StorageUse) {
	for _, d := range machine.Disks {
		for i, image := range d.Images {
			if image.Storage != "" {
				uses = append(uses, &api.StorageUse{Disk: d.Name, Storage: text.Shown(image.Storage), Writes: i == 0 && !d.ReadOnly})
			}
		}
	}
	return uses
}

// MachineFault adds the class to an error of the machine driver.
func MachineFault(err error) error {
	switch {
	case errors.Is(err, vmm.ErrNoSpace):
		return fault.Wrap(fault.NoSpace, err, "")
	case errors.Is(err, vmm.ErrUnsupported), errors.Is(err, vmm.ErrUnfitMemory), errors.Is(err, vmm.ErrForeign), errors.Is(err, vmm.ErrUnsavable):
		return fault.Wrap(fault.Invalid, err, "")
	case errors.Is(err, vmm.ErrDiskBusy):
		return fault.Wrap(fault.Busy, err, "")
	case errors.Is(err, vmm.ErrDisk):
		return fault.Wrap(fault.Unavailable, err, "")
	case errors.Is(err, vmm.ErrCorrupt), errors.Is(err, vmm.ErrStateSize):
		return fault.Wrap(fault.Corrupt, err, "")
	case errors.Is(err, vmm.ErrIncompatible):
		return fault.Wrap(fault.Mismatch, err, "")
	default:
		return err
	}
}
