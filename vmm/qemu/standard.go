package qemu

import (
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
)

// The beginnings of the arguments for the devices that most guests get.
const (
	// displayDevice has the least memory that is safe, because each pause copies it. GRUB assumes 8 MiB, and would
	// draw into the registers of other devices (BOCHS_APERTURE_SIZE in its video/bochs.c).
	displayDevice = "VGA,id=display0,vgamem_mb=8,xres=1024,yres=768"
	rngDevice     = "virtio-rng-pci,id=rng0"
	// generationDevice gets its value through -global, so that Fingerprint.Devices does not depend on it.
	generationDevice = "vmgenid,id=vmgenid0"
)

// displaySlot is free on both machine families: q35 has a bridge there only if somebody adds one.
const displaySlot = 0x1e

// rngSlot returns the slot that only the chipset of the other machine family uses.
func (c Config) rngSlot() int {
	if c.isQ35() {
		return 0x01
	}
	return 0x1f
}

func (c Config) standardDevices(bus string) (out []string) {
	if c.Display {
		out = append(out, fmt.Sprintf("%s,bus=%s,addr=0x%x", displayDevice, bus, displaySlot))
	}
	if c.RNG {
		out = append(out, fmt.Sprintf("%s,bus=%s,addr=0x%x", rngDevice, bus, c.rngSlot()))
	}
	if c.GenerationID != "" {
		out = append(out, generationDevice)
	}
	return out
}

func (c Config) standardArguments() (args []string) {
	if c.Display {
		// SeaBIOS reads disks through system management mode, whose code lies behind the video memory at 0xa0000. Under
		// TCG, a loader that draws there overwrites that code (seen with QEMU 7.2). Only Secure Boot needs the mode.
		args = append(args, "-machine", "smm=off")
	}
	if c.GenerationID != "" {
		args = append(args, "-global", "vmgenid.guid="+c.GenerationID)
	}
	return args
}

// withDevicesOf returns c with the firmware and the standard devices of a saved machine.
func (c Config) withDevicesOf(saved Fingerprint) Config {
	has := func(device string) bool {
		return slices.ContainsFunc(saved.Devices, func(d string) bool { return strings.HasPrefix(d, device) })
	}
	c.Display, c.RNG, c.GenerationID, c.UEFI = has(displayDevice), has(rngDevice), saved.GenerationID, saved.uefi()
	return c
}

// NewGenerationID returns a random value for Config.GenerationID.
func NewGenerationID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

// NewGeneration returns c with another generation ID, if it has one. A guest that is restored into the machine then
// learns that it is a copy. Linux 5.18 and later reseed their random numbers.
func (c Config) NewGeneration() Config {
	if c.GenerationID != "" {
		c.GenerationID = NewGenerationID()
	}
	return c
}
