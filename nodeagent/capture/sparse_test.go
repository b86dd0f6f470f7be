package capture

import (
	"context"
	"os"
	"testing"

	"fermata/imageio/extent"
	"fermata/internal/machinetest"
	"fermata/vmm/descriptor"
)

func TestCopyMemory_ScatteredPagesTakeNoHugePages(t *testing.T) {
	const size, count = 128 << 20, 128 << 20 / slabBytes
	pages := map[int64][]byte{}
	for i := range int64(count) {
		pages[i*slabBytes/pageBytes] = []byte{1}
	}
	f := sparseFile(t, machinetest.MemoryDir(t), size, pages)
	defer func() { _ = f.Close() }()
	c, err := NewBudget(size).CopyMemory(t.Context(), f, size, extent.Set{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	own, err := os.Open("/proc/self/mem")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = own.Close() }()
	taken, err := descriptor.Data(own, int64(addressOf(c.mem)), size)
	if err != nil || taken.Bytes() > c.taken {
		t.Errorf("the copy takes %d bytes of memory, but %d of the budget (%v)", taken.Bytes(), c.taken, err)
	}
}

func TestCopier_StoresWhatItCannotMap(t *testing.T) {
	const size = 1 << 57 // more than any address space
	f := sparseFile(t, machinetest.MemoryDir(t), size, map[int64][]byte{1: {1}})
	defer func() { _ = f.Close() }()
	var stored int64
	c := NewBudget(1<<20).Copier(File{Path: f.Name(), Size: size, Memory: true}, func(_ context.Context, o Object) error {
		stored = o.Data().Bytes()
		return nil
	})
	defer func() { _ = c.Disarm() }()
	if err := c.Arm(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Fix(t.Context(), 0, nil); err != nil || stored == 0 {
		t.Errorf("%d bytes were stored in the pause: %v", stored, err)
	}
}
