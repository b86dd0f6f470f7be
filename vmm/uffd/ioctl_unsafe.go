package uffd

import (
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Constants and structures from linux/userfaultfd.h for x86-64. They are checked by
// TestStructures_MatchTheKernels.
const (
	apiVersion = 0xAA // UFFD_API

	ioctlNew          = 0xaa00     // USERFAULTFD_IOC_NEW, of /dev/userfaultfd
	ioctlAPI          = 0xc018aa3f // UFFDIO_API
	ioctlRegister     = 0xc020aa00 // UFFDIO_REGISTER
	ioctlUnregister   = 0x8010aa01 // UFFDIO_UNREGISTER
	ioctlWake         = 0x8010aa02 // UFFDIO_WAKE
	ioctlCopy         = 0xc028aa03 // UFFDIO_COPY
	ioctlWriteProtect = 0xc018aa06 // UFFDIO_WRITEPROTECT

	featureWriteProtect = 1 << 0 // UFFD_FEATURE_PAGEFAULT_FLAG_WP

	modeRegisterMissing = 1 << 0 // UFFDIO_REGISTER_MODE_MISSING
	modeCopyDontWake    = 1 << 0 // UFFDIO_COPY_MODE_DONTWAKE
	modeCopyWP          = 1 << 1 // UFFDIO_COPY_MODE_WP
	modeRegisterWP      = 1 << 1 // UFFDIO_REGISTER_MODE_WP
	modeWriteProtectWP  = 1 << 0 // UFFDIO_WRITEPROTECT_MODE_WP

	eventPagefault   = 0x12   // UFFD_EVENT_PAGEFAULT
	flagWriteProtect = 1 << 1 // UFFD_PAGEFAULT_FLAG_WP
)

type apiArgument struct{ api, features, ioctls uint64 }

type registerArgument struct {
	addr, len    uint64
	mode, ioctls uint64
}

type rangeArgument struct{ addr, len uint64 }

type copyArgument struct {
	to, from, len uint64
	mode, copied  uint64
}

type writeProtectArgument struct {
	addr, len uint64
	mode      uint64
}

// message is struct uffd_msg for a page fault.
type message struct {
	event   uint8
	_       [7]byte
	flags   uint64
	address uint64
	thread  uint32
	_       [4]byte
}

// enable enables write protection, or fails if the kernel has none. Which types of memory the kernel
// can protect shows when they are registered.
func enable(file int) error {
	a := apiArgument{api: apiVersion, features: featureWriteProtect}
	if err := ioctl(file, ioctlAPI, unsafe.Pointer(&a)); err != nil {
		return os.NewSyscallError("UFFDIO_API", err)
	}
	return nil
}

func register(file int, r Range) error { return registerAs(file, r, modeRegisterWP) }

func registerAs(file int, r Range, mode uint64) error {
	a := registerArgument{addr: r.Addr, len: r.Len, mode: mode}
	if err := ioctl(file, ioctlRegister, unsafe.Pointer(&a)); err != nil {
		return err
	}
	if mode&modeRegisterWP != 0 && a.ioctls&(1<<(ioctlWriteProtect&0xff)) == 0 {
		return fmt.Errorf("the kernel cannot write-protect this type of memory: %w", unix.EINVAL)
	}
	return nil
}

// unregister also wakes the threads that wait in the range. It does so explicitly, because
// the kernel documents a wake-up only for missing pages (ioctl_userfaultfd(2),
// UFFDIO_UNREGISTER).
func unregister(file int, r Range) error {
	a := rangeArgument{addr: r.Addr, len: r.Len}
	if err := ioctl(file, ioctlUnregister, unsafe.Pointer(&a)); err != nil {
		return err
	}
	return wake(file, r)
}

func wake(file int, r Range) error {
	a := rangeArgument{addr: r.Addr, len: r.Len}
	return ioctl(file, ioctlWake, unsafe.Pointer(&a))
}

func writeProtect(file int, r Range, protect bool) error {
	a := writeProtectArgument{addr: r.Addr, len: r.Len}
	if protect {
		a.mode = modeWriteProtectWP
	}
	return ioctl(file, ioctlWriteProtect, unsafe.Pointer(&a))
}

func copyTo(file int, r Range, from uint64) error {
	a := copyArgument{to: r.Addr, from: from, len: r.Len}
	return ioctl(file, ioctlCopy, unsafe.Pointer(&a))
}

// copyBytes creates pages from data, and returns how many bytes it has copied.
//
// Why unsafe: the kernel takes the address of data as a number. Why safe: the Pinner keeps data alive and in its place.
func copyBytes(file int, addr uint64, data []byte, mode uint64) (int, error) {
	var pinner runtime.Pinner
	pinner.Pin(unsafe.SliceData(data))
	defer pinner.Unpin()
	a := copyArgument{to: addr, from: addressOf(data), len: uint64(len(data)), mode: mode}
	err := ioctl(file, ioctlCopy, unsafe.Pointer(&a))
	return int(max(int64(a.copied), 0)), err
}

// addressOf returns the address of a mapping.
//
// Why unsafe: the kernel takes addresses as numbers. Why safe: Go does not move what mmap(2) has returned.
func addressOf(b []byte) uint64 { return uint64(uintptr(unsafe.Pointer(unsafe.SliceData(b)))) }

// ioctl calls ioctl(2) with a pointer to a structure.
//
// Why unsafe: the kernel reads and writes the structure. Why safe: each argument
// above has the size that is encoded in its request, and lives until the call returns.
func ioctl(file int, request uintptr, argument unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(file), request, uintptr(argument)); errno != 0 {
		return errno
	}
	return nil
}

// read reads the available messages and returns their number.
//
// Why unsafe: the kernel writes structures. Why safe: message has the layout of
// struct uffd_msg, and the kernel writes only complete ones, within the given length.
func read(file int, messages []message) (int, error) {
	b := unsafe.Slice((*byte)(unsafe.Pointer(&messages[0])), uintptr(len(messages))*unsafe.Sizeof(messages[0]))
	n, err := unix.Read(file, b)
	return max(n, 0) / int(unsafe.Sizeof(messages[0])), err
}

// advise gives the kernel advice on a range of the process with a pidfd, or of this process if that is negative.
//
// Why unsafe: package unix lacks process_madvise. Why safe: a Range has the layout of an iovec, and outlives the call.
func advise(pidfd int, r Range, advice int) error {
	var errno unix.Errno
	if pidfd < 0 {
		_, _, errno = unix.Syscall(unix.SYS_MADVISE, uintptr(r.Addr), uintptr(r.Len), uintptr(advice))
	} else {
		_, _, errno = unix.Syscall6(unix.SYS_PROCESS_MADVISE, uintptr(pidfd), uintptr(unsafe.Pointer(&r)), 1,
			uintptr(advice), 0, 0)
	}
	if errno != 0 {
		return errno
	}
	return nil
}
