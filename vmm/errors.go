package vmm

import "errors"

// Errors that drivers return, always wrapped; test with errors.Is.
var (
	// ErrGone: the machine's process has ended, or its PID now belongs to
	// another process.
	ErrGone error = gone{}
	// ErrDetached: Detach was called on the handle.
	ErrDetached = errors.New("handle is detached")
	// ErrNotStopped: the call needs a stopped guest.
	ErrNotStopped = errors.New("guest is not stopped")
	// ErrIncoming: the machine is still waiting for its device state.
	ErrIncoming = errors.New("machine is waiting for its device state")
	// ErrNotIncoming: the machine was not launched to load a device state, or
	// has already loaded one.
	ErrNotIncoming = errors.New("machine is not waiting for a device state")
	// ErrNoSpace: the file system of the RAM file has no room for guest RAM.
	ErrNoSpace = errors.New("no space for guest memory")
	// ErrUnfitMemory: guest RAM would be on a file system whose pages cannot be
	// write-protected one by one (neither tmpfs nor hugetlbfs).
	ErrUnfitMemory = errors.New("unsuitable for guest memory")
	// ErrStateSize: the device state is empty, or so large that it must contain
	// guest RAM.
	ErrStateSize = errors.New("impossible size of device state")
	// ErrUnsavable: the monitor cannot save the state of one of the machine's
	// devices; the error names it.
	ErrUnsavable = errors.New("guest cannot be saved")
	// ErrDisk: a disk does not answer, or its writes fail; the error names it.
	ErrDisk = errors.New("disk failure")
	// ErrDiskBusy: somebody else's job works on a disk; the error names it.
	ErrDiskBusy = errors.New("disk is busy")
	// ErrCorrupt: the bytes are not a device state that SaveDevices returned. A
	// retry cannot succeed.
	ErrCorrupt = errors.New("device state is corrupt")
	// ErrIncompatible: the checkpoint's machine differs from this one.
	ErrIncompatible = errors.New("machines are incompatible")
	// ErrUnsupported: the monitor lacks the requested feature.
	ErrUnsupported = errors.New("not supported by the monitor")
	// ErrUntrackable: writes to guest memory cannot be tracked from outside the
	// monitor; the error gives the reason and a remedy.
	ErrUntrackable = errors.New("guest memory cannot be tracked")
	// ErrForeign: Fermata did not start the machine, and it either cannot be
	// adopted or does not support the call; the error gives the reason.
	ErrForeign = errors.New("machine was not started by Fermata")
	// ErrNotRAM: a range of guest-physical addresses is not backed by guest RAM.
	ErrNotRAM = errors.New("not guest memory")
	// ErrIOError: the monitor has stopped the guest because the host could not complete
	// a request to one of its disks.
	ErrIOError = errors.New("guest is stopped by a disk error")
	// ErrRan: somebody else resumed the guest after it had been stopped.
	ErrRan = errors.New("guest has run since it was stopped")
	// ErrUnknownNIC: the machine has no network card of that name.
	ErrUnknownNIC = errors.New("no such network card")
)

// gone is the one error with a class (see package protocol/fault), because any call can return it. Without a class,
// the death of a guest would be reported as a defect of the caller.
type gone struct{}

func (gone) Error() string      { return "machine is gone" }
func (gone) FaultClass() string { return "aborted" }
