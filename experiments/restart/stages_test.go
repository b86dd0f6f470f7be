package main

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"

	"fermata/internal/machinetest"
)

func TestLanes_TakeEachNewPageThroughAllStages(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, content := machinetest.MemoryDir(t), make([]byte, 7<<20) // noise, zeros, and pages that compress
	_, _ = rand.Read(content[:3<<20])                             // never fails
	for at := 5 << 20; at < len(content); at += 4 << 10 {
		_, _ = rand.Read(content[at:][:16])
	}
	all, err := newLanes(machinetest.DiskDir(t), dir)
	must(err)
	defer all.close()
	path := filepath.Join(dir, "memory")
	must(os.WriteFile(path, content, 0o600))
	must(withFile(path, func(f *os.File) error {
		spent, err := all.store(t.Context(), f)
		if len(spent) != len(storingStages) {
			t.Errorf("storing has the stages %v, want %q", spent, storingStages)
		}
		return err
	}))
	spent, err := all.load(t.Context())
	must(err)
	var loaded int64
	for _, l := range all {
		info, err := l.memory.Stat()
		must(err)
		loaded += info.Size()
	}
	if loaded != 5<<20 || len(spent) != len(loadingStages) {
		t.Errorf("%d bytes were loaded in the stages %v, want 5 MiB in %q", loaded, spent, loadingStages)
	}
}
