// Package benchguest holds the guest of "fermata bench", which every agent can boot without a file. guest.S describes
// what it does, and its commands.
package benchguest

import (
	_ "embed"
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

//go:generate sh build.sh guest.bin

//go:embed guest.bin
var program []byte

// Path names the guest as the kernel of a specification. No file can have this path. Commands and agents of different
// releases meet, so a guest with other commands needs another path, and another feature in protocol/api. Only
// agents that can offer the transport kernel have the command G.
const Path = "/proc/fermata/bench"

// These follow from guest.S.
const (
	MTU         = 32000     // of its network
	SystemBytes = 16 << 20  // memory that it needs besides what it rewrites
	MostBytes   = 256 << 30 // that it can rewrite
)

// Open returns a file in memory that holds the guest.
func Open() (*os.File, error) {
	fd, err := unix.MemfdCreate("bench", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	f := os.NewFile(uintptr(fd), Path)
	if _, err := f.WriteAt(program, 0); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
