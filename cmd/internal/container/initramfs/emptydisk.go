package initramfs

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"slices"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/plan"
	"fermata/protocol/text"
	"fermata/vmm/descriptor"
)

const (
	// features are named one by one, because the defaults of a new mke2fs are too new for an old kernel. Without copies
	// of the superblock, only a few blocks are not zero.
	features = "none,has_journal,ext_attr,dir_index,filetype,extent,64bit,flex_bg,sparse_super,sparse_super2," +
		"large_file,huge_file,dir_nlink,extra_isize,metadata_csum"
	// fixedID and fixedTime make the result the same each time.
	fixedID, fixedTime = "6665726d-6174-4161-8061-6368616e6765", "1700000000"
)

// emptyDisk returns the content of plan.EmptyDisk for an ext4 file system. The guest writes it to an ordinary empty
// disk, so that checkpoints depend on no further file.
func emptyDisk(ctx context.Context, mke2fs string, size int64) ([]byte, error) {
	fd, err := unix.MemfdCreate("changes", unix.MFD_CLOEXEC) // not every file system can tell where its holes are
	if err != nil {
		return nil, fmt.Errorf("make a file in memory: %w", err)
	}
	disk := os.NewFile(uintptr(fd), "changes")
	defer func() { _ = disk.Close() }() // it is in memory
	if err := disk.Truncate(size); err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, mke2fs, "-qF", "-b", fmt.Sprint(plan.BlockBytes), "-I", "256", "-i", "16384",
		"-m", "0", "-e", "remount-ro", "-O", features, "-U", fixedID,
		"-E", "lazy_itable_init=1,lazy_journal_init=1,num_backup_sb=0,root_owner=0:0,hash_seed="+fixedID, "/proc/self/fd/3")
	cmd.ExtraFiles, cmd.Env = []*os.File{disk}, []string{"E2FSPROGS_FAKE_TIME=" + fixedTime}
	if said, err := cmd.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%s: %w: %s", mke2fs, err, text.Shown(string(bytes.TrimSpace(said))))
	}
	data, err := descriptor.Data(disk, 0, size)
	if err != nil {
		return nil, err
	}
	var all []byte
	block := make([]byte, plan.BlockBytes)
	for part := range data.All() {
		for at := part.Off; at < part.End(); at += plan.BlockBytes {
			if _, err := disk.ReadAt(block, at); err != nil {
				return nil, err
			}
			if slices.Max(block) > 0 {
				all = append(binary.LittleEndian.AppendUint64(all, uint64(at)), block...)
			}
		}
	}
	return all, nil
}
