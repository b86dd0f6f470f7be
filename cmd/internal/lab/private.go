package lab

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/rootless"
	"fermata/cmd/internal/safepath"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// lasting is the place for temporary files that survive a reboot (FHS 3.0, 5.15).
const lasting = "/var/tmp"

// makePrivate creates a directory unless it exists, and refuses one in which another user could have put anything.
func makePrivate(dir, name string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fault.Wrap(fault.Denied, err, "make %s", name)
	}
	return checkPrivate(dir, name)
}

func checkPrivate(dir, name string) error {
	const elsewhere = "choose another directory"
	if err := (safepath.Place{Dir: dir, Name: name, Elsewhere: elsewhere}).Check(); err != nil {
		return err
	}
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		return &fs.PathError{Op: "look at", Path: dir, Err: err}
	}
	// The sticky bit protects the files that exist, but others could create those that do not.
	if int(st.Uid) != os.Geteuid() || st.Mode&unix.S_ISVTX != 0 && st.Mode&0o022 != 0 {
		return fault.WithHint(fault.New(fault.Denied, "%s %s is not yours alone", name, text.Shown(dir)), elsewhere)
	}
	return nil
}

// LocalDir returns the directory in which the lab in dir has had its sockets, its etcd and the state of its nodes. That
// is dir itself, unless the coordinator's socket there is a link.
func LocalDir(dir string) string {
	target, err := os.Readlink(layoutOf(dir).socket(0))
	if err != nil || !strings.HasPrefix(target, filepath.Join(lasting, localPrefix())) {
		return dir
	}
	return filepath.Dir(target)
}

func localPrefix() string { return fmt.Sprintf("fermata-lab-%d-", os.Geteuid()) }

// settleLocal chooses the local directory of a rootless lab. The caller must close the file, which keeps
// systemd-tmpfiles out of that directory (tmpfiles.d(5), "Age").
func (l *lab) settleLocal() (_ *os.File, err error) {
	dir := l.layout.dir
	local := LocalDir(dir)
	lost := local != dir && checkPrivate(local, "") != nil // once it is gone, anybody can take its name
	if lost {
		l.cfg.Logger.Warn("the local directory is gone, so the lab has checkpoints but no clusters", "dir", local)
	}
	if _, err := os.Lstat(l.layout.etcd()); lost || local == dir && err != nil && !l.layout.suitsDaemons() {
		if local, err = os.MkdirTemp(lasting, localPrefix()); err != nil {
			return nil, fault.Wrap(fault.Denied, err, "make the lab's local directory")
		}
		if err := checkPrivate(local, "the lab's local directory"); err != nil {
			return nil, errors.Join(err, os.Remove(local))
		}
	}
	l.layout.local = local
	for i := 0; local != dir && i < l.cfg.Coordinators; i++ {
		link, socket := layoutOf(dir).socket(i), l.layout.socket(i)
		if target, _ := os.Readlink(link); target != socket {
			if err := errors.Join(os.RemoveAll(link), os.Symlink(socket, link)); err != nil {
				return nil, fmt.Errorf("link the coordinator's socket: %w", err)
			}
		}
	}
	held, err := os.Open(local)
	if err == nil {
		_ = unix.Flock(int(held.Fd()), unix.LOCK_SH|unix.LOCK_NB) // the lab works without it
	}
	return held, err
}

// suitsDaemons reports whether sockets and etcd can lie in the lab's own directory.
func (l layout) suitsDaemons() bool { return l.check() == nil && !rootless.Shared(l.dir) }

// memoryPlaces has only the tmpfs, because a lab has a disk of its own.
func memoryPlaces() rootless.Places {
	tmpfs := rootless.PlacesOf(os.Getenv).Memory
	return rootless.Places{Memory: tmpfs, Disk: tmpfs}
}

// Clear ends all that a rootless lab in dir has left running because it was killed, and frees its memory. It fails if a
// lab runs there.
func Clear(ctx context.Context, dir string) error {
	l := layoutOf(dir)
	lock, err := l.lock()
	if err != nil {
		return err
	}
	if local := LocalDir(dir); checkPrivate(local, "") == nil {
		l.local = local
	}
	return errors.Join(l.clear(ctx), lock.Close())
}

// clear ends the guests after their agents, and before the helpers that serve them.
func (l layout) clear(ctx context.Context) error {
	if err := l.endEarlier(); err != nil {
		return err
	}
	return errors.Join(memoryPlaces().Sweep(ctx), l.endHelpers(ctx))
}
