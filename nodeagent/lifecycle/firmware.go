package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"fermata/imageio/repository"
	"fermata/nodeagent/guest"
	"fermata/protocol/api"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/firmware"
)

// chooseFirmware returns the firmware of a guest that boots afresh from disks, which placeDisks has returned. It
// records in the guest if that firmware will find nothing to boot.
func (b *builder) chooseFirmware(ctx context.Context, disks []qemu.Disk) (firmware.UEFI, error) {
	bases := make([]*qemu.Image, len(disks))
	for i, d := range disks {
		if bases[i] = d.Backing; d.ReadOnly {
			bases[i] = &qemu.Image{Path: d.Path, Format: d.Format, Backing: d.Backing, File: d.File}
		}
	}
	u, note, err := b.keeper.firmwareFor(ctx, b.guest.Spec, b.reader, bases)
	b.guest.Unbootable = note
	return u, err
}

// firmwareFor returns the firmware of a guest whose disks have these base images, and the result of unbootable.
func (k *Keeper) firmwareFor(
	ctx context.Context, g *api.GuestSpec, reader *repository.Reader, bases []*qemu.Image,
) (u firmware.UEFI, note string, err error) {
	uefi := g.Firmware == api.FirmwareUEFI
	if g.Kernel == "" {
		var found firmware.Boots
		for i, spec := range g.Disks {
			boots, err := k.examine(ctx, spec, reader, bases[i])
			if err != nil {
				return u, "", fmt.Errorf("disk %s: look for a boot loader: %w", spec.Name, err)
			}
			found.BIOS, found.UEFI = found.BIOS || boots.BIOS, found.UEFI || boots.UEFI
		}
		// BIOS starts faster, and needs no package on the node.
		uefi = uefi || g.Firmware == "" && found.UEFI && !found.BIOS
		note = unbootable(found, uefi)
	}
	if uefi {
		u, err = firmware.Find(firmware.Directories(), g.Machine)
	}
	return u, note, guest.MachineFault(err)
}

// unbootable says why the firmware finds nothing to boot, or returns "".
func unbootable(found firmware.Boots, uefi bool) string {
	switch {
	case found == firmware.Boots{}:
		return api.NothingToBoot + "no disk has boot code for BIOS or a system partition for UEFI; " +
			"use the image of a whole disk, or give a kernel"
	case uefi && !found.UEFI:
		return api.NothingToBoot + "its disks are for BIOS, but it has firmware: uefi; remove that key"
	case !uefi && !found.BIOS:
		return api.NothingToBoot + "its disks are for UEFI, but it has firmware: bios; remove that key"
	}
	return ""
}

// examine looks for boot loaders in the base image of a disk.
func (k *Keeper) examine(
	ctx context.Context, spec *api.DiskSpec, reader *repository.Reader, base *qemu.Image,
) (firmware.Boots, error) {
	switch {
	case spec.Image != "": // the node's copy may still have holes
		ref, err := storedBase(spec)
		if err != nil {
			return firmware.Boots{}, err
		}
		image, err := reader.Open(ctx, ref)
		if err != nil {
			return firmware.Boots{}, err
		}
		return firmware.Examine(storedDisk{ctx, image}, spec.Cdrom)
	case spec.Path == "":
		return firmware.Boots{}, nil
	}
	return k.Files.Boots(ctx, base, spec.ReadOnly && spec.Cdrom)
}

// storedDisk reads an image in the repository during one call.
type storedDisk struct {
	ctx   context.Context
	image *repository.Opened
}

// ReadAt implements io.ReaderAt.
func (s storedDisk) ReadAt(p []byte, off int64) (int, error) {
	if off+int64(len(p)) > s.image.Size() {
		return 0, io.EOF
	}
	return s.image.ReadAt(s.ctx, p, off)
}

// explainSilence writes to the console of a guest that will print nothing itself, because people look there first.
func explainSilence(g *guest.Guest) error {
	if g.Unbootable == "" {
		return nil
	}
	f, err := os.OpenFile(g.Machine.ConsolePath(), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(f, "fermata: %s\n", g.Unbootable)
	return errors.Join(err, f.Close())
}

// generationID returns qemu.Config.GenerationID for a guest that boots afresh.
func generationID(spec *api.GuestSpec) string {
	if !spec.GetVmgenid() {
		return ""
	}
	return qemu.NewGenerationID()
}
