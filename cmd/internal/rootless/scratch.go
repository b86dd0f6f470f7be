package rootless

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/vmm/qemu"
)

// Scratch is a pair of private directories on this machine. They last for as long as a process has them open, and
// Sweep removes them if the last one is killed.
type Scratch struct {
	Memory string // on a tmpfs, for the memory of guests
	Disk   string // for the daemons' state, and what guests write to their disks

	held []*os.File // both directories, with shared locks
}

// Places are the directories in which a Scratch is made.
type Places struct{ Memory, Disk string }

// PlacesOf prefers $TMPDIR for the disk, unless that is on a shared file system, where locks and sockets may not work.
// Otherwise it takes /tmp, or /var/tmp if only that is on a disk.
func PlacesOf(getenv func(string) string) Places {
	p := Places{Memory: "/dev/shm", Disk: "/tmp"}
	usable := func(dir string, kinds ...kind) bool {
		return filepath.IsAbs(dir) && slices.Contains(kinds, kindOf(dir)) && unix.Access(dir, unix.W_OK) == nil &&
			placeOf(dir).Check() == nil
	}
	if dir := getenv("TMPDIR"); usable(dir, onDisk, inMemory) {
		p.Disk = filepath.Clean(dir)
	} else if !usable("/tmp", onDisk) && usable("/var/tmp", onDisk) {
		p.Disk = "/var/tmp"
	}
	return p
}

func prefix() string { return fmt.Sprintf("fermata-own-%d-", os.Geteuid()) }

// Open returns the Scratch of a name, and creates it if need be. Several processes may have the same. Other users
// should be unable to guess the name, because they can make Open fail by taking it first.
func (p Places) Open(name string) (*Scratch, error) {
	s := &Scratch{Memory: filepath.Join(p.Memory, prefix()+name), Disk: filepath.Join(p.Disk, prefix()+name)}
	for _, dir := range []string{s.Memory, s.Disk} {
		held, err := (*os.File)(nil), errSwept
		for errors.Is(err, errSwept) {
			if err = os.Mkdir(dir, 0o700); err == nil || errors.Is(err, fs.ErrExist) {
				held, err = lock(dir, unix.LOCK_SH)
			}
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("make a temporary directory: %w", err), s.Close(context.Background()))
		}
		s.held = append(s.held, held)
	}
	_ = os.Symlink(s.Disk, filepath.Join(s.Memory, diskLink)) // another process may have made it
	return s, nil
}

// diskLink leads from the Memory of a Scratch to its Disk, because the next job may have another $TMPDIR.
const diskLink = ".disk"

var errSwept = errors.New("the directory has just been removed")

// lock opens and locks a private directory of this user's.
func lock(dir string, how int) (*os.File, error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errSwept
	} else if err != nil {
		return nil, err
	}
	var opened, named unix.Stat_t
	if err = unix.Fstat(int(f.Fd()), &opened); err == nil && !isPrivate(opened) {
		err = fault.New(fault.Denied, "%s is not a private directory of yours", text.Shown(dir))
	}
	if err == nil {
		for err = unix.EINTR; errors.Is(err, unix.EINTR); {
			err = unix.Flock(int(f.Fd()), how)
		}
	}
	if err == nil && (unix.Lstat(dir, &named) != nil || named.Ino != opened.Ino) {
		err = errSwept
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Close removes the directories, unless another process has them. It ends the guests whose memory they still hold.
func (s *Scratch) Close(ctx context.Context) (err error) {
	for _, f := range s.held {
		err = errors.Join(err, f.Close(), sweep(ctx, f.Name()))
	}
	s.held = nil
	return err
}

// all returns this user's directories, in these places and in the usual ones.
func (p Places) all() (dirs []string) {
	for _, place := range slices.Compact([]string{p.Memory, p.Disk, "/tmp", "/var/tmp"}) {
		if kindOf(place) == shared { // another machine may have the lock
			continue
		}
		entries, _ := os.ReadDir(place) // a site may forbid that
		for _, e := range entries {
			if strings.HasPrefix(e.Name(), prefix()) {
				dir := filepath.Join(place, e.Name())
				var st unix.Stat_t
				if unix.Lstat(dir, &st) != nil || !isPrivate(st) {
					continue
				}
				disk, err := os.Readlink(filepath.Join(dir, diskLink))
				if dirs = append(dirs, dir); err == nil && filepath.Base(disk) == e.Name() {
					dirs = append(dirs, disk)
				}
			}
		}
	}
	return dirs
}

// InUse returns the directories that a process of this user has.
func (p Places) InUse() []string {
	return slices.DeleteFunc(p.all(), func(dir string) bool {
		f, err := lock(dir, unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			_ = f.Close() // only locked
		}
		return !errors.Is(err, unix.EWOULDBLOCK)
	})
}

// Sweep removes what killed processes of this user have left.
func (p Places) Sweep(ctx context.Context) (err error) {
	for _, dir := range p.all() {
		err = cmp.Or(err, sweep(ctx, dir))
	}
	return err
}

// sweep removes a directory if it is certain that it is this user's, and that no process has it.
func sweep(ctx context.Context, dir string) error {
	f, err := lock(dir, unix.LOCK_EX|unix.LOCK_NB)
	if err != nil {
		return nil
	}
	if kindOf(dir) == inMemory {
		_, err = qemu.EndStrays(ctx, dir)
	}
	if err == nil {
		err = os.RemoveAll(dir)
	}
	return errors.Join(err, f.Close())
}
