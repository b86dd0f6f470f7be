package initramfs

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"fermata/cmd/internal/container/plan"
	"fermata/protocol/mustrun"
)

// The same bytes matter because the cache keeps each RAM disk that differs.
func TestEmptyDisk_IsSmallWholeAndAlwaysTheSame(t *testing.T) {
	mustrun.Need(t, mustrun.Tools)
	for _, size := range []int64{64 << 20, 32 << 30, 1 << 40} {
		blocks, err := emptyDisk(t.Context(), "/sbin/mke2fs", size)
		again, againErr := emptyDisk(t.Context(), "/sbin/mke2fs", size)
		disk, createErr := os.Create(filepath.Join(t.TempDir(), "disk"))
		if err := errors.Join(err, againErr, createErr); err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(blocks, again) || len(blocks) > 8<<20 || binary.LittleEndian.Uint64(blocks) != 0 {
			t.Errorf("%d bytes take %d, then %d; the first block is at %x", size, len(blocks), len(again), blocks[:8])
		}
		for record := range slices.Chunk(blocks, 8+plan.BlockBytes) {
			_, writeErr := disk.WriteAt(record[8:], int64(binary.LittleEndian.Uint64(record)))
			err = errors.Join(err, writeErr)
		}
		err = errors.Join(err, disk.Truncate(size), disk.Close())
		said, checkErr := exec.Command("/sbin/e2fsck", "-fn", disk.Name()).CombinedOutput()
		if err != nil || checkErr != nil {
			t.Errorf("%d bytes: %v, %v\n%s", size, err, checkErr, said)
		}
	}
}
