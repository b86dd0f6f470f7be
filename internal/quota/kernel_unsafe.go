package quota

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// x/sys wraps none of these calls. In each, the kernel fills one value of the given size, and keeps no pointer.

const getQuota = 0x800007 // Q_GETQUOTA, and LUSTRE_Q_GETQUOTA

func askKernel(fd int, kind, id uint32) (r record, ok bool) {
	_, _, errno := unix.Syscall6(unix.SYS_QUOTACTL_FD, uintptr(fd), uintptr(getQuota<<8|kind), uintptr(id),
		uintptr(unsafe.Pointer(&r)), 0, 0)
	return r, errno == 0
}

// askLustre asks as `lfs quota` does, because Lustre does not answer quotactl(2).
func askLustre(fd int, kind, id uint32) (record, bool) {
	request := struct { // struct if_quotactl of lustre_user.h
		command, kind, id uint32
		_                 [3]uint32
		_                 [24]byte
		answer            record
		_                 [16 + 40]byte
	}{command: getQuota, kind: kind, id: id}
	const quotactl = 3<<30 | unsafe.Sizeof(request)<<16 | 'f'<<8 | 162 // OBD_IOC_QUOTACTL
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), quotactl, uintptr(unsafe.Pointer(&request)))
	return request.answer, errno == 0
}

// projectOf returns the project that new files in a directory get, or 0.
func projectOf(fd int) uint32 {
	var attr struct { // struct fsxattr of linux/fs.h
		flags, _, _, project uint32
		_                    [12]byte
	}
	const (
		getAttr   = 2<<30 | unsafe.Sizeof(attr)<<16 | 'X'<<8 | 31 // FS_IOC_FSGETXATTR
		inherited = 0x200                                         // FS_XFLAG_PROJINHERIT
	)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), getAttr, uintptr(unsafe.Pointer(&attr)))
	if errno != 0 || attr.flags&inherited == 0 {
		return 0
	}
	return attr.project
}
