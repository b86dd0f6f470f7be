package ramblock

import (
	"strings"

	"golang.org/x/sys/unix"
)

// Constant reports whether neither the guest nor QEMU writes to the block while the machine runs: the firmware and
// the ROMs of devices. The first flash chip counts, because we launch machines with that chip read-only. pc.rom is
// RAM despite its name (pc_memory_init in hw/i386/pc.c).
func (b Block) Constant() bool {
	deviceROM := strings.HasSuffix(b.Name, ".rom") && strings.Contains(b.Name, "/") && !b.Resizable()
	return deviceROM || b.Name == "pc.bios" || b.Name == "system.flash0"
}

// Resizable reports whether QEMU may change Used. It does so only when it replaces the content with new ACPI tables
// (acpi_ram_update in hw/i386/acpi-build.c).
func (b Block) Resizable() bool { return b.Used < b.total || strings.HasPrefix(b.Name, "/rom@") }

// Video reports whether the block is the memory of a display, which only a running guest writes to.
func (b Block) Video() bool { return strings.HasSuffix(b.Name, "vga.vram") }

// ReadQuickly is like Read, but copies each byte once instead of twice (mem_rw in fs/proc/base.c). It names the
// process by its number, so the caller must check afterwards that QEMU still lives.
func (m *Map) ReadQuickly(b Block, data []byte) error {
	if len(data) == 0 {
		return nil
	}
	local := unix.Iovec{Base: &data[0]}
	local.SetLen(len(data))
	remote := unix.RemoteIovec{Base: uintptr(b.host), Len: len(data)}
	n, err := unix.ProcessVMReadv(m.pid, []unix.Iovec{local}, []unix.RemoteIovec{remote}, 0)
	if err != nil || n < len(data) { // a filter of system calls may forbid it
		return m.Read(b, data)
	}
	return nil
}
