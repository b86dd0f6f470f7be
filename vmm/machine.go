package vmm

import (
	"context"
	"net"
	"os"

	"fermata/imageio/extent"
)

// Machine is one guest and the process that runs it.
//
// Concurrency: all methods may be called from any goroutine. Stop, Continue,
// SaveDevices and LoadDevices run one at a time; the other methods, including
// Kill, do not wait for them.
//
// If the context ends before the monitor has answered, the call returns an error
// that wraps the context's cause. Whether the monitor still did the work is then
// unknown. Stop, Continue and Kill are idempotent, so it is safe to repeat them.
type Machine interface {
	// Name returns the guest's name, which never changes.
	Name() string

	// Status asks the monitor for the guest's run state. If the process has
	// ended, Status returns StatusDead and no error.
	Status(ctx context.Context) (Status, error)

	// Stop pauses the guest. It returns when the monitor has confirmed that all
	// vCPUs are stopped and that the guest's block I/O has reached the host. It is
	// idempotent.
	//
	// Stop returns ErrIOError for a guest that a disk error has stopped, because the
	// failed request has not reached the host. If the error wraps ErrDisk, the guest
	// is stopped, but some of its data may not be on disk.
	Stop(ctx context.Context) error

	// Continue resumes a stopped guest and returns when the monitor has confirmed
	// that. It is idempotent.
	//
	// Errors: ErrIOError if a disk error had stopped the guest and does so again at once.
	// ErrIncoming if the machine is still waiting for its device state; it would otherwise
	// start by itself in the middle of LoadDevices. ErrRan if the guest was stopped through
	// this handle but has run since. It is resumed all the same, but whatever was read from
	// it since Stop is inconsistent.
	Continue(ctx context.Context) error

	// Memory lists the RAM blocks. The caller owns the result.
	Memory() []Memory

	// SaveDevices returns the state of everything except the RAM that Memory lists.
	//
	// Preconditions: the guest is stopped, else ErrNotStopped.
	// Postconditions: the guest is still stopped, and RAM will not change until
	// Continue. It may have changed during the call: copy RAM afterwards.
	SaveDevices(ctx context.Context) ([]byte, error)

	// LoadDevices loads a state that SaveDevices returned and leaves the guest
	// stopped.
	//
	// Preconditions: the machine was launched to wait for a state, else
	// ErrNotIncoming. RAM already holds the copy made after SaveDevices, or its
	// page faults are being served, because devices read their rings from RAM
	// during this call.
	// On error: the machine is unusable; Kill it. The exceptions are ErrCorrupt and
	// ErrStateSize: the monitor has not seen the state, so the machine still waits
	// for one.
	LoadDevices(ctx context.Context, state []byte) (Loaded, error)

	// Exited returns a channel that is closed once the process has ended, for
	// whatever reason. After Detach it may stay open forever.
	Exited() <-chan struct{}

	// Kill ends the process with SIGKILL, waits until it is gone and removes its
	// RAM files and sockets from the host. It is idempotent and also cleans up
	// after a process that ended by itself.
	Kill(ctx context.Context) error

	// Detach releases this handle and leaves the guest as it is. Afterwards the
	// handle's other methods return ErrDetached. It is idempotent.
	Detach() error
}

// Loaded reports what a device state lacked. States saved by earlier versions contain
// no firmware. A guest runs without it but cannot reboot.
type Loaded struct {
	Replaced []string // memory blocks filled with this host's firmware, each with the file it came from
	Missing  []string // memory blocks that stay empty until the machine is launched again
}

// Memory is one RAM block of a guest.
type Memory struct {
	Name   string `json:"name"`   // the monitor's name for the block, the same after a restart
	Path   string `json:"path"`   // the file through which the block is read and written
	Offset int64  `json:"offset"` // where the block begins in that file, bytes
	Size   uint64 `json:"size"`   // bytes

	// Addr is the block's address in the machine's process; 0 means wherever the
	// process maps Path.
	Addr uint64 `json:"addr,omitempty"`
}

// OfProcess reports whether the memory can be reached only through the process itself
// (proc_pid_mem(5)). Such memory is anonymous. It cannot be mapped, and holes cannot be
// punched into it.
func (m Memory) OfProcess() bool { return m.Addr != 0 && m.Offset == int64(m.Addr) }

// NICHolder is implemented by machines that keep both ends of their network
// cards' sockets open in their own process. A caller that has lost its own
// descriptors, like the node agent after a restart, gets them back from there.
// Otherwise the frames in the sockets would be lost with the caller.
type NICHolder interface {
	// NICFiles returns new descriptors for the two ends of a card's socket
	// pair: keep is the switch's end, guest the monitor's. The caller closes
	// both. They share file status flags with every other copy.
	NICFiles(nic string) (keep, guest *os.File, err error)
}

// Process is implemented by machines that run as an operating system process
// whose memory can be protected from outside.
type Process interface {
	PID() int

	// Lend duplicates a descriptor into the process and returns its number there;
	// done closes it there. The caller keeps file.
	Lend(ctx context.Context, file *os.File) (number int, done func() error, err error)
}

// DiskFlusher is implemented by machines that can check their disks while the guest
// runs. Stop waits for all disks without a limit, so a disk that hangs would keep the
// guest paused. Callers therefore check the disks before they stop the guest.
type DiskFlusher interface {
	// FlushDisks flushes every disk that the guest writes to. It also waits until every
	// disk with requests in flight has completed one. The guest keeps running.
	//
	// Errors wrap ErrDisk if a disk has not answered when the context ends, or if its
	// flush fails.
	FlushDisks(ctx context.Context) error
}

// AgentHolder is implemented by machines whose guest has a port for QEMU's guest agent.
type AgentHolder interface {
	// DialAgent connects to the port, which serves one caller at a time.
	//
	// Errors wrap ErrUnsupported if the machine has no such port.
	DialAgent(ctx context.Context) (net.Conn, error)
}

// Part is a part of one RAM block.
type Part struct {
	Block string        // the block's name in Memory
	Where extent.Extent // position in the block
}

// Locator is implemented by machines that can translate guest-physical addresses into
// positions in their RAM blocks.
type Locator interface {
	// Locate returns the parts of the blocks of Memory that the guest sees at the given
	// guest-physical addresses, in the order of the addresses.
	//
	// Errors wrap ErrNotRAM if an address does not belong to any block.
	Locate(ctx context.Context, addresses extent.Set) ([]Part, error)
}

// ToolHolder is implemented by machines whose guest has a port through which a program in
// the guest talks to the node agent.
type ToolHolder interface {
	// DialTool connects to the port, which serves one caller at a time.
	//
	// Errors wrap ErrUnsupported if the machine has no such port.
	DialTool(ctx context.Context) (net.Conn, error)
}

// DiskWatcher is implemented by machines that can name the disks whose errors have
// stopped their guest (StatusIOError).
type DiskWatcher interface {
	// DiskErrors returns the disks whose errors have stopped the guest. The list is empty
	// unless the guest has StatusIOError.
	DiskErrors(ctx context.Context) ([]DiskError, error)
}

// DiskError describes a disk whose error has stopped its guest.
type DiskError struct {
	Disk    string // name in the configuration; for an adopted machine, the monitor's name
	NoSpace bool   // whether the host has run out of space; false means any other error

	// Image is the path of the disk's read-only image that the host could not read, or empty.
	Image  string
	Cause  string // the text of that error, if it is known
	Unsure bool   // the file that receives the disk's writes may have failed instead of Image
}

// Status is the run state of a guest. The zero value is not a status.
type Status int

const (
	// StatusRunning: the vCPUs are running.
	StatusRunning Status = iota + 1
	// StatusPaused: the vCPUs are stopped, and Continue resumes them. A new machine
	// starts in this state.
	StatusPaused
	// StatusIncoming: the machine is waiting for LoadDevices.
	StatusIncoming
	// StatusFailed: the guest is stopped because the guest itself or the monitor has
	// failed; Continue may not help.
	StatusFailed
	// StatusDead: the process has ended.
	StatusDead
	// StatusIOError: the guest is stopped because the host could not complete a request
	// to one of its disks; see DiskWatcher. Continue repeats the request.
	StatusIOError
)

// String returns the lower-case words used in logs.
func (s Status) String() string {
	switch s {
	case StatusRunning:
		return "running"
	case StatusPaused:
		return "paused"
	case StatusIncoming:
		return "incoming"
	case StatusFailed:
		return "failed"
	case StatusDead:
		return "dead"
	case StatusIOError:
		return "stopped by a disk error"
	default:
		return "invalid"
	}
}
