// Package diskmatch compares the disks of an adopted machine with a checkpoint. The owner of the machine
// provides the disks. A guest whose memory was restored on other content would destroy its file systems.
//
// It reads the disks through QEMU, so it sees what the guest will see, whatever the files are.
package diskmatch

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/vmm/nbd"
	"fermata/vmm/qemu/blockdev"
	"fermata/vmm/qemu/disk"
)

const (
	pieceBytes = 2 << 20 // compared at a time; one leaf of an image's tree

	// pieceBudget bounds the wait for one piece of a disk, so that a disk that hangs ends the restart.
	pieceBudget = time.Minute
)

// Checkpoint is one guest's part of a checkpoint.
type Checkpoint struct {
	Reader   *repository.Reader
	Image    *api.GuestImage
	Disks    []blockdev.Disk         // as they were saved
	Progress func(done, total int64) // receives the bytes of a disk that were compared; may be nil
}

// Compare returns an error of class mismatch, with the commands that put it right, unless all writable
// disks have the content that they had in the checkpoint. It writes to no disk.
//
// Preconditions: the guest does not run.
func (c Checkpoint) Compare(ctx context.Context, disks *disk.Disks) (err error) {
	here, err := disks.Borrow(ctx)
	if err != nil {
		return guest.MachineFault(err)
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), guest.DiskBudget)
		defer cancel()
		err = errors.Join(err, disks.Return(ctx))
	}()
	if err := blockdev.Compatible(blockdev.Writable(c.Disks), here); err != nil {
		return fault.Wrap(fault.Mismatch, err, "")
	}
	var errs []error
	for _, is := range here {
		was, _ := blockdev.At(c.Disks, is.Address)
		difference, err := c.compareDisk(ctx, disks, was, is)
		if err != nil {
			return fmt.Errorf("compare disk %s with the checkpoint: %w", was.Name, guest.MachineFault(err))
		}
		if difference != "" {
			errs = append(errs, fault.WithHint(fault.New(fault.Mismatch, "disk %s differs from the checkpoint (%s)", was.Name, difference), c.remedy(was, is)))
		}
	}
	return errors.Join(errs...)
}

// compareDisk describes the first difference, or returns "".
func (c Checkpoint) compareDisk(ctx context.Context, disks *disk.Disks, was, is blockdev.Disk) (difference string, err error) {
	object := storage.Find(c.Image, storage.KindDiskData, was.Name)
	if object == nil {
		return "", fault.New(fault.Corrupt, "the image of guest %s does not contain this disk", c.Image.GetGuest())
	}
	ref, err := storage.RefOf(object)
	if err != nil {
		return "", err
	}
	saved, err := c.Reader.Open(ctx, ref)
	if err != nil {
		return "", err
	}
	found, err := disks.Read(ctx, is)
	if err != nil {
		return "", err
	}
	defer found.Close()
	if found.Size() != saved.Size() {
		return fmt.Sprintf("it has %d bytes instead of %d", found.Size(), saved.Size()), nil
	}
	savedData, err := saved.Data(ctx)
	if err != nil {
		return "", err
	}
	const zero = 2 // NBD_STATE_ZERO
	foundData, err := found.Where(ctx, func(flags uint32) bool { return flags&zero == 0 })
	if err != nil {
		return "", err
	}
	return c.compareParts(ctx, saved, found, savedData.Union(foundData))
}

func (c Checkpoint) compareParts(ctx context.Context, saved *repository.Opened, found *nbd.Client, parts extent.Set) (difference string, err error) {
	want, got := make([]byte, pieceBytes), make([]byte, pieceBytes)
	done, total := int64(0), parts.Bytes()
	for part := range parts.All() {
		for off := part.Off; off < part.End(); off += pieceBytes {
			n := min(pieceBytes, part.End()-off)
			if _, err := saved.ReadAt(ctx, want[:n], off); err != nil {
				return "", err
			}
			read, cancel := context.WithTimeout(ctx, pieceBudget)
			_, err := found.ReadAt(read, got[:n], off)
			cancel()
			if err != nil {
				return "", err
			}
			if !bytes.Equal(want[:n], got[:n]) {
				i := int64(0)
				for want[i] == got[i] {
					i++
				}
				return fmt.Sprintf("first at byte %d", off+i), nil
			}
			if done += n; c.Progress != nil {
				c.Progress(done, total)
			}
		}
	}
	return "", nil
}

// remedy says how to give the disk is the content that the disk was had.
func (c Checkpoint) remedy(was, is blockdev.Disk) string {
	export := []string{"fermata", "checkpoints", "disk", "export", c.Image.GetCheckpoint(), c.Image.GetGuest(), was.Name}
	top := is.Top()
	if top.Path == "" || top.Format != "raw" && top.Format != "qcow2" {
		return fmt.Sprintf("end this QEMU, run `%s`, copy the result to the disk with qemu-img convert -n, and start QEMU again", text.Command(append(export, "-f", "raw")...))
	}
	export = append(export, top.Path, "--overwrite")
	if !slices.EqualFunc(was.Images, is.Images, func(a, b blockdev.Image) bool { return a.Format == b.Format && a.Path == b.Path }) {
		export = append(export, "-f", top.Format)
	}
	return fmt.Sprintf("end this QEMU, run `%s` on its node, and start QEMU again", text.Command(export...))
}
