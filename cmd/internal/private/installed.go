package private

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/remote"
	"fermata/nodeagent/admission"
	"fermata/protocol/fault"
)

// Installed reports whether this node may have an installation. It asks no daemon: a job that began anew beside one
// that is only down would lose the work in its checkpoints.
func Installed(getenv func(string) string) bool {
	signs := []string{config.AgentPath, string(admission.DefaultDir)}
	return getenv(remote.EnvJobsDir) != "" || slices.ContainsFunc(signs, func(path string) bool {
		_, err := os.Lstat(path)
		return !errors.Is(err, fs.ErrNotExist)
	})
}

// Lead keeps other processes of a job from leading it until the result is closed, as admission.Job.Lead does in an
// installation. It binds an abstract socket (unix(7)), which leaves nothing behind.
func Lead(origin, job string) (io.Closer, error) {
	at := &net.UnixAddr{Net: "unix", Name: fmt.Sprintf("@fermata-lead/%d/%.30s/%s", os.Geteuid(), origin, job)}
	l, err := net.ListenUnix("unix", at)
	if err == nil {
		return l, nil
	}
	if errors.Is(err, unix.EADDRINUSE) && isOwn(at) { // any user can take the name, but must not stop the job by that
		return nil, fault.Wrap(fault.Busy, admission.ErrHeld, "")
	}
	return io.NopCloser(nil), nil
}

func isOwn(at *net.UnixAddr) bool {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(fd) }() // nothing was written
	if unix.Connect(fd, &unix.SockaddrUnix{Name: at.Name}) != nil {
		return false
	}
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	return err == nil && int(peer.Uid) == os.Geteuid()
}
