package qemu

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"fermata/vmm/qemu/firmware"
)

// QEMU keeps the content of a flash chip in a RAM block, which is part of the device state. So a checkpoint has the
// firmware and its variables as they were at the cut, and a restore needs only empty files of the right sizes.

// flashEntry describes a chip in Fingerprint.Devices.
const flashEntry = "pflash%d,size=%d"

// flashes returns the machine's chips in the order of their units.
func (c Config) flashes() []firmware.Flash {
	if c.UEFI == (firmware.UEFI{}) {
		return nil
	}
	return []firmware.Flash{c.UEFI.Code, c.UEFI.Variables}
}

func (c Config) flashEntries() (entries []string) {
	for unit, f := range c.flashes() {
		entries = append(entries, fmt.Sprintf(flashEntry, unit, f.Bytes))
	}
	return entries
}

// uefi returns the firmware for a machine into which this one is restored.
func (d Fingerprint) uefi() firmware.UEFI {
	sizes := map[int]int64{}
	for _, device := range d.Devices {
		var unit int
		var size int64
		if _, err := fmt.Sscanf(device, flashEntry, &unit, &size); err == nil {
			sizes[unit] = size
		}
	}
	return firmware.UEFI{Code: firmware.Flash{Bytes: sizes[0]}, Variables: firmware.Flash{Bytes: sizes[1]}}
}

func (c Config) flashArguments() (args []string) {
	for unit := range c.flashes() {
		fd := c.inheritedFD(c.inheritedBlock(len(c.blockPaths()))) + unit // after the RAM blocks
		args = append(args,
			"-add-fd", fmt.Sprintf("fd=%d,set=%[1]d", fd),
			"-blockdev", fmt.Sprintf("driver=file,node-name=flash%d,filename=/dev/fdset/%d,read-only=%s",
				unit, fd, [...]string{"on", "off"}[unit]),
			"-machine", fmt.Sprintf("pflash%d=flash%[1]d", unit))
	}
	return args
}

// openFlashes returns a file for each chip. The caller must close them, even after an error.
func (c Config) openFlashes() (files []*os.File, err error) {
	for unit, flash := range c.flashes() {
		f, err := openFlash(flash, [...]int{os.O_RDONLY, os.O_RDWR}[unit])
		if err != nil {
			return files, fmt.Errorf("UEFI firmware: %w", err)
		}
		files = append(files, f)
	}
	return files, nil
}

// openFlash copies a chip's first content to a file in memory, which disappears with QEMU.
func openFlash(flash firmware.Flash, mode int) (_ *os.File, err error) {
	fd, err := unix.MemfdCreate("fermata-flash", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	chip := os.NewFile(uintptr(fd), "flash")
	defer func() { _ = chip.Close() }() // the content is in memory
	if flash.Path != "" {
		from, err := os.Open(flash.Path)
		if err != nil {
			return nil, err
		}
		_, err = io.CopyN(chip, from, flash.Bytes)
		if err := errors.Join(err, from.Close()); err != nil {
			return nil, err
		}
	}
	if err := chip.Truncate(flash.Bytes); err != nil {
		return nil, err
	}
	return os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", fd), mode, 0) // QEMU wants exactly this access mode
}
