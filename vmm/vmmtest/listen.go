package vmmtest

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// acceptsConnections is __SO_ACCEPTCON of include/uapi/linux/net.h.
const acceptsConnections = 1 << 16

// Listens reports whether a process in this network namespace listens on the unix socket
// at path. Checking that the file exists is not enough: bind(2) creates it, but clients
// can connect only after listen(2). Listens does not connect, because QEMU's monitor
// serves one client at a time.
func Listens(path string) (bool, error) {
	inodes, err := listeners(path)
	return len(inodes) > 0, err
}

// ProcessListens is Listens for one process. A socket keeps its name when its file is removed, so Listens cannot tell
// a successor from a predecessor that still runs.
func ProcessListens(pid int, path string) (bool, error) {
	inodes, err := listeners(path)
	if err != nil {
		return false, err
	}
	open, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	return slices.ContainsFunc(open, func(fd string) bool {
		target, _ := os.Readlink(fd) // it may have been closed meanwhile
		return slices.ContainsFunc(inodes, func(inode string) bool { return target == "socket:["+inode+"]" })
	}), err
}

// listeners returns the inodes of the listening sockets that were bound to path.
func listeners(path string) (inodes []string, err error) {
	// /proc/net describes the main thread. Go never ends that one, even if a test has left it in another namespace.
	f, err := os.Open("/proc/thread-self/net/unix") // Num RefCount Protocol Flags Type St Inode Path: unix(7)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		fields := strings.Fields(lines.Text())
		if len(fields) != 8 || fields[7] != path {
			continue
		}
		flags, err := strconv.ParseUint(fields[3], 16, 64)
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", f.Name(), err)
		}
		if flags&acceptsConnections != 0 {
			inodes = append(inodes, fields[6])
		}
	}
	return inodes, lines.Err()
}
