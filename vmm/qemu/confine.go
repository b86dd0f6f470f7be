package qemu

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// Confinement protects the host from a QEMU process that a guest has taken over. The
// zero value sets no restrictions.
//
// QEMU gets all files as descriptors (inherited.go), so its user needs no permissions
// on their directories.
type Confinement struct {
	// UID and GID are the user and group that QEMU runs as; 0 means those of the caller.
	UID uint32 `json:"uid,omitempty"`
	GID uint32 `json:"gid,omitempty"`

	// Sandbox makes QEMU block system calls that it does not need (-sandbox).
	Sandbox bool `json:"sandbox,omitempty"`

	// Cgroup is a cgroup2 directory for this QEMU alone, so that QEMU survives when all
	// processes in the caller's cgroup are killed. Launch creates it, and it is removed
	// after the machine has ended. If it is empty, QEMU stays in the caller's cgroup.
	Cgroup string `json:"cgroup,omitempty"`

	// Steadfast makes QEMU outlast the signals with which batch systems warn all processes of a job.
	Steadfast bool `json:"steadfast,omitempty"`
}

// sandbox denies system calls that our machines never need. The kernel kills QEMU if it
// makes one of them. userfaultfd(2) and the other calls that dirty tracking injects stay
// allowed, and so does ptrace(2) by other processes (the list is in qemu-seccomp.c).
const sandbox = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"

// kvmDevice is opened by QEMU itself, so QEMU's user needs permission to open it.
const kvmDevice = "/dev/kvm"

// attributes returns the attributes with which to start QEMU. The caller closes cgroup,
// which may be nil, once QEMU has started.
func (c Confinement) attributes() (attr *syscall.SysProcAttr, cgroup *os.File, err error) {
	attr = &syscall.SysProcAttr{Setsid: true}
	if c.UID != 0 {
		attr.Credential = &syscall.Credential{Uid: c.UID, Gid: c.GID, Groups: c.groups()}
	}
	if c.Cgroup == "" {
		return attr, nil, nil
	}
	// Retry, because another agent on this host may remove the empty parent at this moment.
	for range 3 {
		if err = os.MkdirAll(c.Cgroup, 0o755); !errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	if err != nil {
		return nil, nil, fmt.Errorf("create cgroup: %w", err)
	}
	if cgroup, err = os.Open(c.Cgroup); err != nil {
		return nil, nil, errors.Join(fmt.Errorf("open cgroup: %w", err), c.removeCgroup())
	}
	// QEMU starts in the cgroup (clone3(2)), so it is never in ours, not even for a moment.
	attr.UseCgroupFD, attr.CgroupFD = true, int(cgroup.Fd())
	return attr, cgroup, nil
}

// blockWarnings blocks signals in the calling thread until unblock is called, if c is steadfast. A child inherits
// the mask (signal(7)). QEMU would not inherit SIG_IGN, because it installs handlers.
func (c Confinement) blockWarnings() (unblock func()) {
	if !c.Steadfast {
		return func() {}
	}
	var warnings, before unix.Sigset_t
	for _, s := range []unix.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2} {
		warnings.Val[0] |= 1 << (s - 1)
	}
	runtime.LockOSThread()
	_ = unix.PthreadSigmask(unix.SIG_BLOCK, &warnings, &before) // fails only for invalid arguments
	return func() {
		_ = unix.PthreadSigmask(unix.SIG_SETMASK, &before, nil)
		runtime.UnlockOSThread()
	}
}

// removeCgroup removes the cgroup of a QEMU that has ended. It leaves the cgroup alone if
// somebody has moved another process into it.
func (c Confinement) removeCgroup() error {
	if c.Cgroup == "" {
		return nil
	}
	err := unix.Rmdir(c.Cgroup)
	if err == nil || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EBUSY) {
		return nil
	}
	return &os.PathError{Op: "remove cgroup", Path: c.Cgroup, Err: err}
}

// groups returns QEMU's supplementary groups: the group that may use KVM, if any.
func (c Confinement) groups() []uint32 {
	var st unix.Stat_t
	if unix.Stat(kvmDevice, &st) != nil || st.Mode&0o060 != 0o060 || st.Gid == 0 {
		return nil
	}
	return []uint32{st.Gid}
}

// checkKVM returns an error if QEMU's user may not open KVM's device.
func (c Confinement) checkKVM() error {
	var st unix.Stat_t
	if c.UID == 0 || unix.Stat(kvmDevice, &st) != nil {
		return nil // QEMU runs as our own user, or will itself report that the device is missing
	}
	if st.Mode&0o006 == 0o006 || st.Uid == c.UID || st.Gid == c.GID && st.Mode&0o060 == 0o060 || c.groups() != nil {
		return nil
	}
	return fmt.Errorf("QEMU runs as user %d, who may not open %s (mode %04o, group %d); give the device to a group other than root (chgrp kvm %s; chmod 660 %s)",
		c.UID, kvmDevice, st.Mode&0o777, st.Gid, kvmDevice, kvmDevice)
}

// own changes the owner of f to QEMU's user, for files that QEMU reopens.
func (c Confinement) own(f *os.File) error {
	if c.UID == 0 {
		return nil
	}
	return f.Chown(int(c.UID), int(c.GID))
}

func (c Confinement) validate(p *problems) {
	p.unless(c.UID != 0 || c.GID == 0, "confine: group %d without a user", c.GID)
	p.unless(c.Cgroup == "" || filepath.IsAbs(c.Cgroup), "confine: cgroup %q: want an absolute path", c.Cgroup)
}
