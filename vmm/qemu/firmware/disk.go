// Package firmware finds out which firmware can boot a disk, and where this host keeps its UEFI firmware.
package firmware

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
)

// Boots says which firmwares find a boot loader on a disk.
type Boots struct{ BIOS, UEFI bool }

const (
	sectorBytes = 512
	// codeBytes is the part of a boot sector before the disk's signature and its partition table.
	codeBytes = 440
	// maxTableBytes bounds a GPT's entries. They usually take 16 KiB.
	maxTableBytes = 1 << 20
	// efiType marks the EFI system partition in an MBR, and UEFI in the boot catalog of a CD.
	efiType = 0xef

	cdSectorBytes = 2048
	// cdBootRecord is the sector of El Torito's boot record, and cdCatalogAt its pointer to the boot catalog.
	cdBootRecord = 17
	cdCatalogAt  = 0x47
)

// espGUID is the type of the EFI system partition, C12A7328-F81F-11D2-BA4B-00A0C93EC93B, as a GPT stores it
// (UEFI specification, chapter 5).
const espGUID = "\x28\x73\x2a\xc1\x1f\xf8\xd2\x11\xba\x4b\x00\xa0\xc9\x3e\xc9\x3b"

// Examine reads the boot sector and the partition table of a disk, or the boot catalog of a CD. It does not look into
// partitions, so the loader that it expects may still be missing.
func Examine(disk io.ReaderAt, cd bool) (Boots, error) {
	r := &sectors{disk: disk}
	if cd {
		return r.catalog(), r.err
	}
	var b Boots
	head := r.read(0, 2*sectorBytes)
	if string(head[510:512]) != "\x55\xaa" {
		return b, r.err
	}
	b.BIOS = !bytes.Equal(head[:codeBytes], make([]byte, codeBytes))
	for entry := 446; entry < 510; entry += 16 {
		b.UEFI = b.UEFI || head[entry+4] == efiType
	}
	b.UEFI = b.UEFI || r.hasESP(head[sectorBytes:])
	return b, r.err
}

// sectors reads a disk, and remembers the first error. What lies beyond the end reads as zeros.
type sectors struct {
	disk io.ReaderAt
	err  error
}

func (r *sectors) read(offset int64, n int) []byte {
	p := make([]byte, n)
	if _, err := r.disk.ReadAt(p, offset); r.err == nil && !errors.Is(err, io.EOF) {
		r.err = err
	}
	return p
}

func (r *sectors) hasESP(header []byte) bool {
	le := binary.LittleEndian
	first, count, size := le.Uint64(header[72:]), uint64(le.Uint32(header[80:])), uint64(le.Uint32(header[84:]))
	if string(header[:8]) != "EFI PART" || size < uint64(len(espGUID)) || count*size > maxTableBytes || first >= 1<<40 {
		return false
	}
	for table := r.read(int64(first)*sectorBytes, int(count*size)); len(table) > 0; table = table[size:] {
		if bytes.HasPrefix(table, []byte(espGUID)) {
			return true
		}
	}
	return false
}

// catalog lists the platforms of the validation entry and of the section headers (El Torito 1.0, section 2).
func (r *sectors) catalog() (b Boots) {
	record := r.read(cdBootRecord*cdSectorBytes, cdSectorBytes)
	if !bytes.HasPrefix(record, []byte("\x00CD001\x01EL TORITO SPECIFICATION")) {
		return b
	}
	entries := r.read(int64(binary.LittleEndian.Uint32(record[cdCatalogAt:]))*cdSectorBytes, cdSectorBytes)
	for ; len(entries) > 0; entries = entries[32:] {
		if kind := entries[0]; kind == 0x01 || kind == 0x90 || kind == 0x91 {
			b.BIOS, b.UEFI = b.BIOS || entries[1] == 0, b.UEFI || entries[1] == efiType
		}
	}
	return b
}
