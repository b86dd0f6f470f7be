package qemu_test

import (
	"errors"
	"testing"

	"fermata/protocol/mustrun"
	"fermata/vmm"
	"fermata/vmm/qemu"
)

func TestLaunch_AnonymousRAM(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	c := smallConfig(t, "anonymous")
	c.AnonymousRAM, c.Confine = true, confined(t)
	m := reattach(t, launch(t, c))
	if mem := m.Memory(); len(mem) != 1 || !mem[0].OfProcess() || mem[0].Size != c.MemoryBytes {
		t.Fatalf("memory %+v, want one anonymous block of %d bytes", mem, c.MemoryBytes)
	}
	must(t, m.Continue(t.Context()))
	awaitSteps(t, m, 0)
	must(t, m.Trackable(t.Context()))
	recorded, err := qemu.ReadState(c.Dir)
	if err != nil || recorded.Version == 1 || len(recorded.AnonymousMemory) != 1 {
		t.Errorf("recorded %+v, %v, want the block, and a version that earlier agents refuse", recorded, err)
	}
	if n, err := qemu.EndStrays(t.Context(), c.MemoryDir); n != 1 || err != nil {
		t.Errorf("ended %d strays, %v, want 1", n, err)
	}
	c.Save = qemu.SaveMigrate
	if _, err := c.Preview(t.Context(), 0); !errors.Is(err, vmm.ErrUnsupported) {
		t.Errorf("anonymous memory saved by migration: %v, want ErrUnsupported", err)
	}
}
