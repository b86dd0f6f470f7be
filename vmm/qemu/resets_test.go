package qemu_test

import (
	"testing"
	"time"

	"fermata/protocol/wait/waittest"
	"fermata/vmm"
	"fermata/vmm/qemu"
)

func TestResets_AreThoseOfThePresentIncarnation(t *testing.T) {
	const order = 0x9000
	m := launch(t, sectorConfig(t, []byte{
		0xfa,       // cli
		0x31, 0xc0, // xor ax, ax
		0x8e, 0xd8, // mov ds, ax
		0xb0, 0xd4, 0xe6, 0x64, 0xb0, 0xff, 0xe6, 0x60, // reset the mouse, as its driver does
		0xc6, 0x06, 0x00, 0x90, 'w', // mov byte [order], 'w'
		0x80, 0x3e, 0x00, 0x90, 'w', // again: cmp byte [order], 'w'
		0x74, 0xf9, // je again
		0xb0, 0xfe, 0xe6, 0x64, // reset the machine
		0xf4, // hlt
	}))
	ctx, ram := t.Context(), mapRAM(t, m)
	booted := func() { waittest.Until(t, budget, "the guest to boot", func() bool { return ram[order] == 'w' }) }
	reboot := func() {
		ram[order] = 0
		booted()
	}
	detached := func(meanwhile func()) {
		must(t, m.Detach())
		meanwhile()
		again, err := qemu.Attach(ctx, m.State())
		must(t, err)
		t.Cleanup(func() { end(t, again) })
		m = again
	}
	next := func(count uint64, cause vmm.ResetCause) {
		t.Helper()
		select {
		case <-m.WasReset():
		case <-time.After(budget):
			t.Error("no reset was announced")
		}
		if r := m.Resets(); r.Count != count || r.LastCause != cause {
			t.Fatalf("%+v, want reset %d, by %s", r, count, cause)
		}
	}
	must(t, m.Continue(ctx))
	booted()
	memory, devices := saveRunning(t, m, ram)
	rollBack := func() {
		must(t, m.Abandon(ctx))
		copy(ram, memory)
		must(t, m.ReloadDevices(ctx, devices))
		must(t, m.Continue(ctx))
	}

	detached(func() {})
	reboot()
	next(1, vmm.ResetByGuest)
	detached(func() {})
	must(t, m.Reset(ctx))
	next(2, vmm.ResetByHost)
	rollBack()
	detached(reboot)
	next(1, vmm.ResetUnknown)
	rollBack()
	reboot()
	next(1, vmm.ResetByGuest)
}
