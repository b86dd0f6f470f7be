package uffd

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// ErrNotPermitted is the error of a probe by an ordinary user who may not create a userfaultfd.
var ErrNotPermitted = errors.New("you may not use userfaultfd on this machine: " +
	"fermata doctor says what to ask the administrator for")

// Probe returns nil if we can write-protect memory of other processes on this host, be it shared or
// anonymous. Otherwise the error gives the reason and a remedy.
//
// Deprecated: Use ProbeShared or ProbeAnonymous, for the kind of memory that a guest has.
func Probe() error {
	if ProbeShared() == nil {
		return nil
	}
	return ProbeAnonymous()
}

// ProbeShared is like Probe, but only for shared memory (tmpfs and hugetlbfs). It tries to protect a page.
func ProbeShared() error {
	return try(unix.MAP_SHARED, (*FD).Protect,
		"shared memory", "use Linux 5.19 or newer with CONFIG_PTE_MARKER_UFFD_WP, or give guests anonymous memory")
}

// ProbeAnonymous is like Probe, but only for anonymous memory. It tries to protect a page.
func ProbeAnonymous() error {
	return try(unix.MAP_PRIVATE, (*FD).ProtectAnonymous, "anonymous memory", "use Linux 5.14 or newer on x86-64")
}

// try protects a new page of this process, and checks the result in the page tables. A shared mapping
// without a file is a file on tmpfs to the kernel (shmem_zero_setup in mm/shmem.c).
func try(sharing int, protect func(*FD, Range) error, kind, remedy string) (err error) {
	lacks := func(cause error) error {
		return fmt.Errorf("this kernel cannot write-protect %s with userfaultfd (%w): %s", kind, cause, remedy)
	}
	u, err := New()
	switch {
	case errors.Is(err, unix.ENOSYS):
		return errors.New("this kernel has no userfaultfd: use one built with CONFIG_USERFAULTFD")
	case errors.Is(err, unix.EPERM) && os.Geteuid() != 0:
		return ErrNotPermitted
	case errors.Is(err, unix.EPERM):
		return errors.New("userfaultfd is not permitted, or not for faults in the kernel:" +
			" run as root, set vm.unprivileged_userfaultfd to 1, or (in a container) allow userfaultfd in its seccomp profile")
	case errors.Is(err, unix.EINVAL):
		return lacks(err)
	case err != nil:
		return err
	}
	defer func() { err = errors.Join(err, u.Close()) }()
	page, err := unix.Mmap(-1, 0, smallPage, unix.PROT_READ|unix.PROT_WRITE, sharing|unix.MAP_ANONYMOUS)
	if err != nil {
		return os.NewSyscallError("mmap", err)
	}
	defer func() { err = errors.Join(err, unix.Munmap(page)) }()
	r := Range{addressOf(page), smallPage}
	if err := u.Register(r); errors.Is(err, unix.EINVAL) {
		return lacks(unix.EINVAL)
	} else if err != nil {
		return err
	}
	if err := protect(u, r); err != nil {
		return err
	}
	exposed := false
	if err := u.Exposed(r, func(uint64) { exposed = true }); err != nil {
		return err
	}
	if exposed {
		return lacks(errors.New("its page tables do not show the protection"))
	}
	return nil
}

// ProbeUnprivileged is like Probe, but for the memory of a process without privileges.
func ProbeUnprivileged() error {
	if value, err := os.ReadFile("/proc/sys/vm/unprivileged_userfaultfd"); err == nil && strings.TrimSpace(string(value)) == "1" {
		return nil
	}
	if _, err := os.Stat(Device); err != nil {
		return fmt.Errorf("a process without privileges may not create a userfaultfd that handles faults in the kernel:"+
			" set vm.unprivileged_userfaultfd to 1, or use Linux 6.1 with /dev/userfaultfd: %w", err)
	}
	return nil
}
