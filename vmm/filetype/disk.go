package filetype

import (
	"encoding/binary"
	"slices"
)

const sector = 512

// CheckQCOW2 refuses a file that does not begin like a qcow2 image.
func (f File) CheckQCOW2() error {
	if f.has(0, qcow2Magic) && !f.has(0, qcow2Magic+"\x01") {
		return nil
	}
	g := f.guess()
	if g.family == unknown {
		g = guess{what: "a raw disk", remedy: "use it as a disk of format raw"}
	}
	return f.refuse(g, "a qcow2 image")
}

// CheckRaw refuses a file that seems to be something other than a raw disk. A guest can read a program,
// or a plain tar or cpio archive, from a disk, so these pass if data is set.
func (f File) CheckRaw(data bool) error {
	switch g := f.guess(); {
	case g.family == unknown, data && (g.family == tarball || g.family == cpio || g.family == program):
		return nil
	case g.family == linux && f.size%sector == 0 && f.has(510, "\x55\xaa") && !f.has(0, "MZ"):
		return nil // some boot loaders and memory tests are both a kernel and a disk
	default:
		return f.refuse(g, "a raw disk")
	}
}

// CheckWhole refuses a raw disk that ends before its partitions or its file system do.
func (f File) CheckWhole() error {
	what, needs := f.extent()
	if needs > uint64(f.size+sector-1)&^(sector-1) {
		return f.truncated(what, needs)
	}
	return nil
}

// number returns the little-endian number of up to 8 bytes at offset, or 0 beyond the head.
func (f File) number(offset, bytes int) uint64 {
	var b [8]byte
	if offset+bytes <= len(f.head) {
		copy(b[:], f.head[offset:offset+bytes])
	}
	return binary.LittleEndian.Uint64(b[:])
}

// extent returns how many bytes the content of a raw disk says it has, or 0.
func (f File) extent() (what string, bytes uint64) {
	const iso, ext = 32 << 10, 1024 // offsets of the primary volume descriptor and the superblock
	switch {
	case f.has(iso, "\x01CD001"): // ECMA-119, 8.4
		return "its ISO 9660 file system", f.number(iso+80, 4) * f.number(iso+128, 2)
	case f.has(sector, "EFI PART") && f.number(sector+72, 8) == 2 && f.number(sector+84, 4) == 128: // UEFI, 5.3
		for i := range int(min(f.number(sector+80, 4), 128)) {
			if entry := 2*sector + 128*i; f.number(entry, 8) != 0 {
				bytes = max(bytes, (f.number(entry+40, 8)+1)*sector)
			}
		}
		return "its last partition", bytes
	case f.has(510, "\x55\xaa"):
		return "its last partition", f.endOfMBR()
	case f.has(ext+56, "\x53\xef") && f.number(ext+24, 4) <= 6: // struct ext4_super_block
		return "its ext file system", f.number(ext+4, 4) << (10 + f.number(ext+24, 4))
	case f.has(0, "XFSB") && len(f.head) >= sector: // struct xfs_dsb
		return "its XFS file system", uint64(binary.BigEndian.Uint32(f.head[4:])) * binary.BigEndian.Uint64(f.head[8:])
	case f.has(0, "hsqs") && f.number(28, 2) == 4: // struct squashfs_super_block
		return "its SquashFS file system", f.number(40, 8)
	}
	return "", 0
}

// endOfMBR returns the end of the last partition in a master boot record, or 0 if the sector has code or
// text in place of the table.
func (f File) endOfMBR() (bytes uint64) {
	const protective = 0xee // covers the disk, or more
	for entry := range slices.Chunk(f.head[446:510], 16) {
		if entry[0]&^0x80 != 0 {
			return 0
		}
		first, count := binary.LittleEndian.Uint32(entry[8:]), binary.LittleEndian.Uint32(entry[12:])
		if entry[4] != 0 && entry[4] != protective && first != 0 && count != 0 {
			bytes = max(bytes, (uint64(first)+uint64(count))*sector)
		}
	}
	return bytes
}
