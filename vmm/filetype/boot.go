package filetype

import (
	"cmp"
	"context"
)

// CheckKernel refuses a file that QEMU cannot boot as a kernel. Besides Linux, QEMU boots ELF and
// Multiboot files, so unknown content passes.
func (f File) CheckKernel() error {
	const wanted = "a kernel for x86"
	switch g := f.guessBoot(); g.family {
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
			if needs := f.endOfSegments(); needs > uint64(f.size) {
				return f.truncated("the kernel", needs)
			}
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

// endOfSegments returns where the last loaded segment of an ELF file ends (elf(5)).
func (f File) endOfSegments() (end uint64) {
	const load = 1
	word, table, entry, offsetAt, sizeAt := 4, f.number(28, 4), 42, 4, 16
	if f.has(4, "\x02") { // 64 bits
		word, table, entry, offsetAt, sizeAt = 8, f.number(32, 8), 54, 8, 32
	}
	for i := range f.number(entry+2, 2) {
		if at := int(min(table+i*f.number(entry, 2), headBytes)); f.number(at, 4) == load && f.number(at+sizeAt, word) > 0 {
			end = max(end, f.number(at+offsetAt, word)+f.number(at+sizeAt, word))
		}
	}
	return end
}

// guessBoot is guess for a kernel or a RAM disk. Unlike a disk, neither begins with much text, but their
// neighbours System.map and config do.
func (f File) guessBoot() guess {
	if g := f.guess(); g.family != unknown || f.isBinary() {
		return g
	}
	return guess{noContent, f.describeText(), "name the right file"}
}

// CheckInitrd refuses a file that is no RAM disk for kernel, or only a part of one. It reads the whole file.
// Kernels other than Linux take any file.
func (f File) CheckInitrd(ctx context.Context, kernel File) error {
	switch g := f.guessBoot(); {
	case kernel.guess().family != linux:
		return nil
	case g.family == compressed, g.family == cpio:
		return f.checkArchives(ctx)
	case g.family == unknown: // Linux also takes the image of a file system
		return f.CheckWhole()
	default:
		return f.refuse(g, "a RAM disk")
	}
}
