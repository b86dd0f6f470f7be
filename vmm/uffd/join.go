package uffd

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// Join is like FD.Collapse for one huge page, but also joins pages that the process has never written to. It changes no
// content. The error is ENOMEM if the host has no huge page.
//
// Preconditions: ProbeJoin has succeeded. No write to the range would wait for the caller.
func Join(pid int, r Range) error {
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return fmt.Errorf("join %s: %w", r, err)
	}
	defer func() { _ = unix.Close(process) }() // nothing was written
	err = advise(process, r, unix.MADV_COLLAPSE)
	// Older kernels want one writable page, which Unprotect does not give them. In a registered range, all kernels
	// refuse their shared page of zeros (hpage_collapse_scan_pmd in mm/khugepaged.c).
	for _, size := range []uint64{smallPage, r.Len} {
		if errors.Is(err, unix.EINVAL) && makeWritable(pid, Range{r.Addr, size}) == nil {
			err = advise(process, r, unix.MADV_COLLAPSE)
		}
	}
	if err != nil {
		return fmt.Errorf("join %s: %w", r, err)
	}
	return nil
}

// makeWritable is MADV_POPULATE_WRITE, which process_madvise refuses, for up to a huge page. It writes from memory that
// cannot be read. The kernel gets all pages for writing before it notices that (process_vm_rw_single_vec).
func makeWritable(pid int, r Range) error {
	unreadable, err := unix.Mmap(-1, 0, smallPage, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return os.NewSyscallError("mmap", err)
	}
	to := unix.RemoteIovec{Base: uintptr(r.Addr), Len: int(r.Len)}
	_, err = unix.ProcessVMWritev(pid, []unix.Iovec{{Base: &unreadable[0], Len: 1}}, []unix.RemoteIovec{to}, 0)
	if errors.Is(err, unix.EFAULT) {
		err = nil
	}
	return errors.Join(os.NewSyscallError("process_vm_writev", err), unix.Munmap(unreadable))
}

// ProbeJoin returns why Join does not work for other processes, or nil.
func ProbeJoin() error { return probeJoin() }

var probeJoin = sync.OnceValue(func() error {
	const lacks = "this kernel cannot join small pages into huge ones, as Linux 6.1 can"
	page, err := unix.Mmap(-1, 0, smallPage, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return os.NewSyscallError("mmap", err)
	}
	defer func() { _ = unix.Munmap(page) }() // it was mapped just now
	ones := bytes.Repeat([]byte{1}, smallPage)
	copy(page, ones)
	if makeWritable(os.Getpid(), Range{addressOf(page), smallPage}) != nil || !bytes.Equal(page, ones) {
		return errors.New(lacks)
	}
	if !mayAdviseOthers() {
		return errors.New("only root may join small pages into huge ones")
	}
	if err := Join(os.Getpid(), Range{Addr: addressOf(page)}); err != nil { // an empty range tests only the advice
		return fmt.Errorf("%s (%w)", lacks, errors.Unwrap(err))
	}
	return nil
})

// mayAdviseOthers reports whether this process has CAP_SYS_NICE in the first user namespace. Trying it on the process
// itself would prove nothing, because newer kernels ask for no privilege then.
func mayAdviseOthers() bool {
	const firstNamespace = 0xEFFFFFFD // PROC_USER_INIT_INO in linux/proc_ns.h
	var st unix.Stat_t
	if unix.Stat("/proc/self/ns/user", &st) == nil && st.Ino != firstNamespace {
		return false
	}
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData
	return unix.Capget(&header, &data[0]) == nil && data[0].Effective&(1<<unix.CAP_SYS_NICE) != 0
}
