// Package ownlab finds the lab that an ordinary user has on this machine, and tells whether it runs.
package ownlab

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/rootless"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Lab is the place of a user's lab. There need not be one yet.
type Lab struct {
	Home rootless.Home
	Dir  string // in Home
}

// Find changes nothing. Machines that share a Home have a lab each.
func Find(getenv func(string) string) (Lab, error) {
	home, err := rootless.FindHome("", getenv)
	if err != nil {
		return Lab{}, err
	}
	name := "lab"
	if rootless.Shared(string(home)) {
		host, err := os.Hostname()
		if err != nil {
			return Lab{}, fmt.Errorf("find the name of this machine: %w", err)
		}
		name += "-" + strings.ReplaceAll(host, "/", "-")
	}
	return Lab{Home: home, Dir: filepath.Join(string(home), name)}, nil
}

// Make creates the directory unless it exists, and refuses one that another user could have made or could change.
func (l Lab) Make() error {
	if err := l.Home.Make(); err != nil {
		return err
	}
	_, err := l.Home.Sub(filepath.Base(l.Dir))
	return err
}

// Log returns the file to which the lab's first process writes.
func (l Lab) Log() string { return filepath.Join(l.Dir, "lab.log") }

// sign returns the file that the lab's process locks. It is empty unless the lab is ready.
func (l Lab) sign() string { return filepath.Join(l.Dir, "running") }

// State says whether a lab can be used.
type State string

// The states of a lab.
const (
	Absent   State = "absent" // it has never been started
	Stopped  State = "stopped"
	Changing State = "changing" // it is starting or stopping
	Running  State = "running"
)

// Look returns the state, and the ID of the lab's process if there is one. Linux tells both from a lock, so they hold
// after a SIGKILL or a reboot. It refuses what Make would.
func (l Lab) Look() (_ State, pid int, _ error) {
	if _, err := os.Lstat(l.Dir); errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) ||
		errors.Is(err, fs.ErrPermission) {
		return Absent, 0, nil
	}
	if err := l.Home.Check(filepath.Base(l.Dir)); err != nil {
		return "", 0, err
	}
	f, err := os.Open(l.sign())
	if errors.Is(err, fs.ErrNotExist) {
		return Stopped, 0, nil
	} else if err != nil {
		return "", 0, fmt.Errorf("look for your lab: %w", err)
	}
	defer func() { _ = f.Close() }() // only read
	lock := unix.Flock_t{Type: unix.F_RDLCK}
	if err := unix.FcntlFlock(f.Fd(), unix.F_GETLK, &lock); err != nil {
		return "", 0, needsLocks(l.Dir, err)
	}
	if lock.Type == unix.F_UNLCK {
		return Stopped, 0, nil
	}
	lock.Pid = max(lock.Pid, -lock.Pid) // the kernel's client of CephFS negates it (fs/ceph/locks.c)
	// The sign of a killed lab stays until the next one has its lock, but names another process.
	if said, _ := os.ReadFile(l.sign()); string(said) != fmt.Sprintln(lock.Pid) {
		return Changing, int(lock.Pid), nil
	}
	return Running, int(lock.Pid), nil
}

func needsLocks(dir string, err error) error {
	return fault.WithHint(fault.Wrap(fault.Unavailable, err, "use a lock in %s", text.Shown(dir)),
		"name a directory on a file system with locks in "+rootless.EnvHome)
}

// Sign shows others that this process is the lab's.
type Sign struct{ f *os.File }

// Announce makes the state Changing. The process must not call Look, because closing any descriptor of a file drops
// its locks (fcntl(2)).
func (l Lab) Announce() (Sign, error) {
	f, err := os.OpenFile(l.sign(), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return Sign{}, err
	}
	err = unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
	if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES) {
		err = fault.New(fault.Busy, "your lab is running already")
	} else if err != nil {
		err = needsLocks(l.Dir, err)
	} else {
		err = f.Truncate(0)
	}
	if err != nil {
		return Sign{}, errors.Join(err, f.Close())
	}
	return Sign{f}, nil
}

// Ready makes the state Running.
func (s Sign) Ready() error {
	_, err := s.f.WriteAt(fmt.Appendln(nil, os.Getpid()), 0)
	return err
}

// Ending makes the state Changing.
func (s Sign) Ending() error { return s.f.Truncate(0) }

// Close makes the state Stopped.
func (s Sign) Close() error { return errors.Join(s.Ending(), s.f.Close()) }
