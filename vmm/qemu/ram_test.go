package qemu

import (
	"errors"
	"os"
	"testing"

	"fermata/vmm"
)

// TestCreateRAM_RestoreIsRefusedOnlyByItsPreview checks that a rollback cannot fail for this reason
// after it has ended the old guests.
func TestCreateRAM_RestoreIsRefusedOnlyByItsPreview(t *testing.T) {
	dir, err := os.MkdirTemp("/dev/shm", "fermata-ram-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	c := Config{Name: "g1", MemoryDir: dir, MemoryBytes: 1 << 50, Incoming: true}
	if err := c.roomForRAM(0); !errors.Is(err, vmm.ErrNoSpace) {
		t.Errorf("preview: %v, want no space", err)
	}
	if err := createRAM(c); err != nil {
		t.Errorf("launch: %v", err)
	}
}
