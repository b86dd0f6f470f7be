package filetype

import "cmp"

// CheckKernel refuses a file that QEMU cannot boot as a kernel. Besides Linux, QEMU boots ELF and
// Multiboot files, so unknown content passes.
func (f File) CheckKernel() error {
	const wanted = "a kernel for x86"
	switch g := f.guess(); g.family {
	case linux: // Documentation/arch/x86/boot.rst: setup_sects, and syssize since version 2.04
		needs := (1+cmp.Or(f.number(0x1f1, 1), 4))*sector + 16*f.number(0x1f4, 4)
		if f.number(0x206, 2) >= 0x204 && needs > uint64(f.size)+15 {
			return f.truncated("the kernel", needs)
		}
		return nil
	case compressed:
		g.remedy = "if it is a RAM disk, name it as the initrd; otherwise " + g.remedy
		return f.refuse(g, wanted)
	case program:
		const i386, amd64 = 3, 62 // e_machine in elf(5)
		if machine := f.number(18, 2); machine == i386 || machine == amd64 {
			return nil
		}
		return f.refuse(guess{what: "a program for another processor", remedy: "guests are x86-64 machines"}, wanted)
	case unknown:
		if _, bytes := f.extent(); bytes != 0 {
			return f.refuse(guess{what: "a disk image", remedy: "name it under disks"}, wanted)
		}
		return nil
	default:
		return f.refuse(g, wanted)
	}
}

// CheckInitrd refuses a file that is no RAM disk for kernel. Kernels other than Linux take any file.
func (f File) CheckInitrd(kernel File) error {
	g := f.guess()
	if g.family == unknown || g.family == compressed || g.family == cpio || kernel.guess().family != linux {
		return nil
	}
	return f.refuse(g, "a RAM disk")
}
