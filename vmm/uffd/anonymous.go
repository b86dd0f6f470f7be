package uffd

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// hugePage is the size of a transparent huge page on x86-64.
const hugePage = 2 << 20

// ProtectAnonymous is like Protect, but also protects pages of anonymous memory that do not exist yet.
// It reads them, so that the kernel maps its shared page of zeros there, which only costs page tables.
// That works on every kernel, unlike UFFD_FEATURE_WP_UNPOPULATED (Linux 6.4).
//
// The process may write to such a page unnoticed until ProtectAnonymous has returned.
func (u *FD) ProtectAnonymous(r Range) error {
	for addr := r.Addr; addr < r.End(); {
		end := min(r.End(), (addr/hugePage+1)*hugePage)
		if _, err := u.protectTable(Range{addr, end - addr}, false); err != nil {
			return err
		}
		addr = end
	}
	return nil
}

// ProtectHuge is ProtectAnonymous for a range within one transparent huge page. If that does not exist yet, the
// process still gets a huge page at its first write, where the kernel can do that. Otherwise split is true.
func (u *FD) ProtectHuge(r Range) (split bool, _ error) {
	return u.protectTable(r, r.Len == hugePage && zerosBecomeHuge())
}

// protectTable protects a range of anonymous memory that lies within one page table. With keepWhole, it leaves a huge
// page of zeros as it is.
func (u *FD) protectTable(r Range, keepWhole bool) (split bool, _ error) {
	if err := u.Protect(r); err != nil {
		return false, err
	}
	var holes []unix.RemoteIovec
	err := u.Exposed(r, func(addr uint64) { holes = append(holes, unix.RemoteIovec{Base: uintptr(addr), Len: 1}) })
	if err != nil || len(holes) == 0 {
		return false, err
	}
	if err := u.do("populate", r, func(int, Range) error { return touch(u.pid, holes) }); err != nil {
		return false, err
	}
	// The kernel may have mapped a huge page of zeros. Before Linux 6.3, that loses its protection when it
	// is split (commit 42b2af2c9b7e). Protecting a part of it splits it at once.
	if split = !keepWhole || len(holes) < hugePage/smallPage; split {
		if err := u.Protect(Range{r.Addr, smallPage}); err != nil {
			return false, err
		}
	}
	return split, u.Protect(r)
}

// touch reads single bytes of a process, at most as many as a page table has entries.
func touch(pid int, bytes []unix.RemoteIovec) error {
	var sink [hugePage / smallPage]byte
	local := unix.Iovec{Base: &sink[0]}
	local.SetLen(len(bytes))
	n, err := unix.ProcessVMReadv(pid, []unix.Iovec{local}, bytes, 0)
	if err == nil && n < len(bytes) {
		err = unix.EFAULT
	}
	return os.NewSyscallError("process_vm_readv", err)
}

// CheckRegistered returns ErrRevoked if the page of anonymous memory at addr is not registered. Unlike
// Protect, it changes nothing, and so cannot conceal that the page has lost its protection.
func (u *FD) CheckRegistered(addr uint64) error {
	unreadable, err := unix.Mmap(-1, 0, smallPage, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return os.NewSyscallError("mmap", err)
	}
	err = u.do("check", Range{addr, smallPage}, func(file int, r Range) error {
		// The kernel looks for the registration before it looks at either page (mm/userfaultfd.c).
		err := copyTo(file, r, addressOf(unreadable))
		if errors.Is(err, unix.EFAULT) || errors.Is(err, unix.EEXIST) || errors.Is(err, unix.ENOMEM) {
			return nil
		}
		return err
	})
	return errors.Join(err, unix.Munmap(unreadable))
}
