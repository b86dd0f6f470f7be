package pid1

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/plan"
)

// The place and size of ext4's superblock, and the place of its checksum in it
// (Documentation/filesystems/ext4/super.rst of Linux).
const superAt, superBytes, superSumAt = 1024, 1024, 0x3fc

// superFixed are parts of the superblock that no mount changes: the counts of inodes and blocks, the layout of the
// groups, the size of inodes, the UUID, the place of the journal, and the hash of directories.
var superFixed = [][2]int{{0, 0xc}, {0x14, 0x2c}, {0x54, 0x5a}, {0x68, 0x78}, {0xe0, 0xe8}, {0xec, 0x100}}

// mountChanges mounts the writable disk, even if a power cut has torn its superblock. A container has no e2fsck.
func mountChanges(at string) error {
	// The disk was zero, so its tables of inodes need no clearing.
	try := func() error { return mount(changesDisk, at, "ext4", unix.MS_NOATIME, "noinit_itable") }
	refusal := try()
	if !errors.Is(refusal, unix.EBADMSG) {
		return refusal
	}
	if err := mendSuperblock(changesDisk, plan.EmptyDisk); err != nil {
		return errors.Join(refusal, err)
	}
	say("the superblock of the writable disk was torn, and has a new checksum")
	return try()
}

// mendSuperblock corrects the checksum of a superblock that fits the one in the blocks of plan.EmptyDisk. What changes
// in use is in its first sector, and the checksum in its second. So a torn one is a valid one with the wrong checksum.
func mendSuperblock(disk, blocks string) (err error) {
	all, err := os.ReadFile(blocks)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(disk, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	super, original := make([]byte, superBytes), all[8+superAt:] // behind the offset of the first block
	if _, err := f.ReadAt(super, superAt); err != nil {
		return err
	}
	for _, part := range superFixed {
		if !bytes.Equal(super[part[0]:part[1]], original[part[0]:part[1]]) {
			return errors.New("its superblock is damaged")
		}
	}
	sum := binary.LittleEndian.AppendUint32(nil, ^crc32.Checksum(super[:superSumAt], crc32.MakeTable(crc32.Castagnoli)))
	if bytes.Equal(sum, super[superSumAt:]) {
		return errors.New("the damage is not in its superblock")
	}
	if _, err := f.WriteAt(sum, superAt+superSumAt); err != nil {
		return err
	}
	return f.Sync()
}
