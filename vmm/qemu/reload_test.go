package qemu_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"

	"fermata/protocol/wait/waittest"
	"fermata/vmm"
	"fermata/vmm/qemu"
)

const counterAddress = 0x7e00

// showCounter keeps copying the time stamp counter to counterAddress.
var showCounter = []byte{
	0x31, 0xc0, // xor ax, ax
	0x8e, 0xd8, // mov ds, ax
	0x0f, 0x31, // again: rdtsc
	0x66, 0xa3, 0x00, 0x7e, // mov [0x7e00], eax
	0x66, 0x89, 0x16, 0x04, 0x7e, // mov [0x7e04], edx
	0xeb, 0xf3, // jmp again
}

var enableSVM = []byte{
	0x66, 0xb9, 0x80, 0x00, 0x00, 0xc0, // mov ecx, EFER
	0x0f, 0x32, // rdmsr
	0x80, 0xcc, 0x10, // or ah, SVME
	0x0f, 0x30, // wrmsr
}

// sectorConfig returns a guest whose boot sector has this code.
func sectorConfig(t *testing.T, code []byte) qemu.Config {
	c := smallConfig(t, "sector")
	c.Kernel, c.VCPUs, c.Disks = "", 2, []qemu.Disk{overlayDisk(t, 0)}
	image := make([]byte, 8<<20)
	copy(image, code)
	image[510], image[511] = 0x55, 0xaa
	must(t, os.WriteFile(c.Disks[0].Backing.Path, image, 0o600))
	return c
}

// launchCounter returns a machine that boots some code and then showCounter. runPast lets it run until it shows a
// new value that is at least least, and returns the value at which it has stopped.
func launchCounter(t *testing.T, first []byte) (m *qemu.Machine, runPast func(least uint64) uint64) {
	const cli = 0xfa // without interrupts, the guest needs no stack, so its memory need not be put back
	m = launch(t, sectorConfig(t, slices.Concat([]byte{cli}, first, showCounter)))
	ram := m.Memory()[0]
	file, err := os.Open(ram.Path)
	must(t, err)
	t.Cleanup(func() { must(t, file.Close()) })
	shown := func() uint64 {
		var value [8]byte
		_, err := file.ReadAt(value[:], ram.Offset+counterAddress)
		must(t, err)
		return binary.LittleEndian.Uint64(value[:])
	}
	return m, func(least uint64) uint64 {
		before := shown()
		must(t, m.Continue(t.Context()))
		waittest.Until(t, budget, "the counter to advance", func() bool { return shown() != before && shown() >= least })
		must(t, m.Stop(t.Context()))
		return shown()
	}
}

func TestReloadDevices_PutsTheCounterBack(t *testing.T) {
	m, runPast := launchCounter(t, nil)
	for range 2 { // the second state has an offset already
		saved := runPast(0)
		state, err := m.SaveDevices(t.Context())
		must(t, err)
		must(t, m.CanReloadDevices(t.Context(), state))
		// On a busy host, the guest may catch up before it is stopped. It then gets a longer way to go.
		way := uint64(1 << 27)
		waittest.Until(t, budget, "the counter to go back", func() bool {
			way *= 2
			left := runPast(saved + way)
			must(t, m.Abandon(t.Context()))
			must(t, m.ReloadDevices(t.Context(), state))
			now := runPast(0)
			if now < saved {
				t.Fatalf("the counter is %d, but was saved at %d", now, saved)
			}
			return now-saved < (left-saved)/2
		})
	}
}

func TestReloadDevices_LeavesNoDescriptor(t *testing.T) {
	m, runPast := launchCounter(t, nil)
	runPast(0)
	state, err := m.SaveDevices(t.Context())
	must(t, err)
	var open []int
	for range 5 {
		must(t, m.Abandon(t.Context()))
		must(t, m.ReloadDevices(t.Context(), state))
		runPast(0)
		files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", m.PID()))
		must(t, err)
		open = append(open, len(files))
	}
	if open[4] >= open[0]+4 {
		t.Errorf("QEMU has %v descriptors after each reload", open)
	}
}

func TestCanReloadDevices_RefusesAnEmulatedHypervisor(t *testing.T) {
	m, runPast := launchCounter(t, enableSVM)
	runPast(0)
	state, err := m.SaveDevices(t.Context())
	must(t, err)
	if err := m.CanReloadDevices(t.Context(), state); !errors.Is(err, vmm.ErrUnsupported) {
		t.Errorf("%v, want ErrUnsupported", err)
	}
}
