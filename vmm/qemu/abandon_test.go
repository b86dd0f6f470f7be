package qemu_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/vmmtest"
)

// mapRAM returns the memory of a machine. QEMU does not notice writes to it.
func mapRAM(t *testing.T, m *qemu.Machine) []byte {
	mem := m.Memory()[0]
	file, err := os.OpenFile(mem.Path, os.O_RDWR, 0)
	must(t, err)
	ram, err := unix.Mmap(int(file.Fd()), mem.Offset, int(mem.Size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	must(t, errors.Join(err, file.Close()))
	t.Cleanup(func() { must(t, unix.Munmap(ram)) })
	return ram
}

// saveRunning returns the memory and the devices of a guest, which then runs on.
func saveRunning(t *testing.T, m *qemu.Machine, ram []byte) (memory, devices []byte) {
	must(t, m.Stop(t.Context()))
	devices, err := m.SaveDevices(t.Context())
	must(t, err)
	memory = bytes.Clone(ram)
	must(t, m.Continue(t.Context()))
	must(t, m.CanReloadDevices(t.Context(), devices))
	return memory, devices
}

func TestReloadDevices_NeverRunsOldCode(t *testing.T) {
	const operand, shown = 0x7c09, 0x9000
	m := launch(t, sectorConfig(t, []byte{
		0xfa,       // cli
		0x31, 0xc0, // xor ax, ax
		0x8e, 0xd8, // mov ds, ax
		0xc6, 0x06, 0x00, 0x90, 'A', // again: mov byte [shown], 'A'
		0xeb, 0xf9, // jmp again
	}))
	ctx, ram := t.Context(), mapRAM(t, m)
	must(t, m.Continue(ctx))
	waittest.Until(t, budget, "the guest to boot", func() bool { return ram[shown] == 'A' })
	_, devices := saveRunning(t, m, ram)
	for _, step := range []struct{ stop, abandon bool }{{false, true}, {true, true}, {true, false}} {
		if step.stop {
			must(t, m.Stop(ctx))
		}
		if step.abandon {
			must(t, m.Abandon(ctx))
		}
		ram[operand]++
		ram[shown] = 0
		err := m.ReloadDevices(ctx, devices)
		if !step.abandon && errors.Is(err, vmm.ErrUnsupported) { // since QEMU 10.2
			t.Log(err)
			return
		}
		must(t, err)
		must(t, m.Continue(ctx))
		waittest.Until(t, budget, "the guest to run", func() bool { return ram[shown] != 0 })
		if ram[shown] != ram[operand] {
			t.Fatalf("%+v: the guest shows %c, but its code says %c", step, ram[shown], ram[operand])
		}
	}
}

func TestAbandon_NoDeviceWritesToMemoryThatWasPutBack(t *testing.T) {
	t.Run("tcg", func(t *testing.T) { rollBackSender(t, qemu.TCG) })
	t.Run("kvm", func(t *testing.T) {
		mustrun.Need(t, mustrun.KVM)
		rollBackSender(t, qemu.KVM)
	})
}

func rollBackSender(t *testing.T, accel qemu.Accel) {
	const offered = 0x304000 + 4096 + 2 // the index of the program's ring of frames to send; see guest.S
	c := smallConfig(t, "sender")
	c.Accel = accel
	card, peer, err := vmmtest.SocketPair()
	must(t, err)
	t.Cleanup(func() { must(t, errors.Join(card.Close(), peer.Close())) })
	c.NICs = []qemu.NIC{{Name: "eth0", MAC: "02:00:00:00:00:01", File: card, Keep: peer}}
	frame := make([]byte, 60)
	copy(frame, []byte{2, 0, 0, 0, 0, 1})
	binary.BigEndian.PutUint16(frame[12:], vmmtest.FrameType)
	for err == nil { // nobody reads, so QEMU has to hold the guest's first frame
		err = unix.Send(int(card.Fd()), frame, unix.MSG_DONTWAIT)
	}
	m := launch(t, c)
	ctx, ram := t.Context(), mapRAM(t, m)
	memory, devices := saveRunning(t, m, ram) // before the guest has any ring
	awaitSteps(t, m, 1)
	_, err = peer.Write(frame)
	must(t, err)
	waittest.Until(t, budget, "the guest to answer", func() bool { return ram[offered] == 1 })
	ram[offered] = 100 // the program itself sends only one frame at a time
	wantStatus(t, m, vmm.StatusRunning)

	must(t, m.Abandon(ctx))
	copy(ram, memory)
	must(t, m.ReloadDevices(ctx, devices))
	if !bytes.Equal(ram, memory) {
		t.Error("the memory has changed after it was put back")
	}
}
