package guest

import (
	"net"
	"time"
)

// BootDisk returns a disk that a BIOS boots. Its program answers each byte on the serial port with the one before.
func BootDisk() []byte {
	disk := make([]byte, 1<<20)
	copy(disk, []byte{
		0xfb,             // sti
		0xf4,             // 1: hlt
		0xba, 0xfd, 0x03, // mov $0x3fd, %dx
		0xec,       // in %dx, %al
		0xa8, 0x01, // test $1, %al
		0x74, 0xf7, // jz 1b
		0xb2, 0xf8, // mov $0xf8, %dl
		0xec,                         // in %dx, %al
		0x2e, 0x86, 0x06, 0x00, 0x7d, // xchg %al, %cs:0x7d00
		0xee,       // out %al, %dx
		0xeb, 0xec, // jmp 1b
	})
	disk[510], disk[511] = 0x55, 0xaa
	return disk
}

// Swap gives that program a byte, and returns its answer.
func Swap(socket string, next byte, patience time.Duration) (byte, error) {
	conn, err := net.DialTimeout("unix", socket, patience)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	b := []byte{next}
	if err = conn.SetDeadline(time.Now().Add(patience)); err == nil {
		_, err = conn.Write(b)
	}
	if err == nil {
		_, err = conn.Read(b)
	}
	return b[0], err
}

// FloodDisk is like BootDisk, but its program repeats each byte until it has printed 2.25 MiB.
func FloodDisk() []byte {
	disk := BootDisk()
	copy(disk[13:], []byte{ // behind the second "in"
		0x66, 0xb9, 0x00, 0x00, 0x24, 0x00, // mov $0x240000, %ecx
		0xee,             // 2: out %al, %dx
		0x67, 0xe2, 0xfc, // loopl 2b
		0xeb, 0xe8, // jmp 1b
	})
	return disk
}
