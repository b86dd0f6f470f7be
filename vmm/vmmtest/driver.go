// Package vmmtest contains the contract tests of vmm.Machine. They check everything
// on which the rest of Fermata relies, during the life of one guest. The package also
// has the small program that this guest runs, and a fake machine for tests that need
// a guest but no QEMU. The fake passes the same tests.
//
// To test a driver, describe it with a Driver and call Run.
package vmmtest

import (
	"context"
	"os"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/vmm"
)

// Driver describes a driver under test.
type Driver struct {
	// MemoryDir is a directory for RAM files. The tests create their own
	// directories in it and remove them.
	MemoryDir string

	// KeepsReleased is set if snapshots of disks ignore Release, which they may.
	KeepsReleased bool

	// Launch starts a machine that runs Program in ProgramMemory bytes, or
	// waits for a device state.
	Launch func(context.Context, Spec) (Guest, error)

	// LaunchBroken tries a launch that fails after parts of the machine have
	// been created. It returns the error of the launch.
	LaunchBroken func(context.Context, Spec) error

	// Crash kills the machine without using its handle.
	Crash func(Guest) error
}

// Spec specifies a machine for the tests.
type Spec struct {
	Name      string
	Dir       string // directory for sockets and logs; does not exist yet
	MemoryDir string // existing directory for the RAM file
	Incoming  bool

	// The only network card. The tests keep both files.
	NIC  string
	MAC  string
	File *os.File // the machine's end
	Keep *os.File // the suite's end

	Disks []Disk // only for RunDisks
}

// Disk is a disk of a machine. What the guest writes to it does not change the base image.
type Disk struct {
	Name     string
	Base     string // path of a raw image, which has the size of the disk
	ReadOnly bool
}

// Guest is a machine under test.
type Guest struct {
	vmm.Machine

	// Console is the path of the file with the program's output.
	Console string

	// Reattach returns a new handle on the machine, like an agent that has
	// restarted. The caller has already detached the old one.
	Reattach func(context.Context) (Guest, error)

	// Only RunDisks needs the rest.

	// WriteDisk fills a part of a disk with a byte, like a write of the guest.
	WriteDisk func(ctx context.Context, disk string, value byte, where extent.Extent) error

	// Leftovers lists everything that the machine still holds for snapshots of its disks, except
	// its record of what was written since them.
	Leftovers func(context.Context) ([]string, error)
}

// SocketPair returns the two ends of a datagram socket pair for a network
// card: file for the machine, keep for the switch.
func SocketPair() (file, keep *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	return os.NewFile(uintptr(fds[0]), "network card"), os.NewFile(uintptr(fds[1]), "network card peer"), nil
}
