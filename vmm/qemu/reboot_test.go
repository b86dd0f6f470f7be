package qemu_test

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/mustrun"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qmp"
	"fermata/vmm/vmmtest"
)

// linuxMemory is enough for the guest image, and for OVMF.
const linuxMemory = 160 << 20

// linuxCmdline shortens the boot as guests.Console does, but a guest that panics does not reset itself.
const linuxCmdline = "console=ttyS0 quiet no_timer_check cryptomgr.notests mitigations=off rodata=off " +
	"initcall_blacklist=tracer_init_tracefs,trace_eval_init,slab_sysfs_init,ftrace_check_for_weak_functions " +
	"fermata.role=idle fermata.tick=200 unknown_nmi_panic"

func linuxImage(t *testing.T) (kernel, initrd string) {
	t.Helper()
	mustrun.Need(t, mustrun.QEMU, mustrun.GuestImage)
	dir := mustrun.GuestDir(t)
	return filepath.Join(dir, "vmlinuz"), filepath.Join(dir, "initrd.img")
}

// linuxGuest is a guest that runs Linux and has one network card.
type linuxGuest struct {
	*qemu.Machine
	wire *os.File // the switch's end of the card's socket pair
}

func launchLinux(t *testing.T, name, machine string, incoming bool) linuxGuest {
	t.Helper()
	c := smallConfig(t, name)
	c.Machine, c.MemoryBytes, c.Incoming = machine, linuxMemory, incoming
	c.Kernel, c.Initrd = linuxImage(t)
	c.Cmdline, c.PanicDevice = linuxCmdline, true
	file, keep, err := vmmtest.SocketPair()
	must(t, err)
	t.Cleanup(func() { keep.Close() })
	c.NICs = []qemu.NIC{{Name: "eth0", MAC: "02:00:00:00:00:01", File: file, Keep: keep}}
	m := launch(t, c)
	must(t, file.Close())
	return linuxGuest{m, keep}
}

// awaitLines waits until word has appeared n times on the console.
func awaitLines(t *testing.T, m *qemu.Machine, console, word string, n int) {
	t.Helper()
	for deadline := time.Now().Add(budget); ; time.Sleep(20 * time.Millisecond) { // polls, with a deadline
		b, err := os.ReadFile(console)
		must(t, err)
		if bytes.Count(b, []byte(word)) >= n {
			return
		}
		select {
		case <-m.Exited():
			t.Fatalf("QEMU has ended: %s", m.ExitReason())
		default:
		}
		if time.Now().After(deadline) {
			t.Fatalf("the console has %d lines with %q, want %d; it ends with %q", bytes.Count(b, []byte(word)), word, n, b[max(0, len(b)-500):])
		}
	}
}

// sameBlocks checks that all memory of two stopped machines is equal.
func sameBlocks(t *testing.T, saved, restored *qemu.Machine) {
	t.Helper()
	want, err := saved.ReadBlocks(t.Context())
	must(t, err)
	got, err := restored.ReadBlocks(t.Context())
	must(t, err)
	t.Logf("memory blocks: %v", slices.Sorted(maps.Keys(want)))
	for name, data := range want {
		if !bytes.Equal(got[name], data) {
			t.Errorf("memory block %s of %d bytes differs after the restore, where it has %d bytes", name, len(data), len(got[name]))
		}
	}
	if len(got) != len(want) {
		t.Errorf("%d memory blocks after the restore, want %d", len(got), len(want))
	}
}

// reset resets the guest through the monitor on socket.
func reset(t *testing.T, socket string) {
	t.Helper()
	mon, err := qmp.Dial(t.Context(), socket)
	must(t, err)
	must(t, errors.Join(mon.Execute(t.Context(), "system_reset", nil, nil), mon.Close()))
}

// announcements reads all frames that have arrived from a card. It returns those with which
// the guest, or QEMU for it, announces itself: RARP and gratuitous ARP.
func announcements(t *testing.T, wire *os.File) (found []string) {
	t.Helper()
	buf := make([]byte, 64<<10)
	for {
		n, err := unix.Read(int(wire.Fd()), buf)
		if errors.Is(err, unix.EAGAIN) {
			return found
		}
		must(t, err)
		f := buf[:n]
		if n < 42 {
			continue
		}
		rarp := f[12] == 0x80 && f[13] == 0x35
		arp := f[12] == 0x08 && f[13] == 0x06
		if rarp || arp && net.IP(f[28:32]).Equal(net.IP(f[38:42])) {
			found = append(found, fmt.Sprintf("%x", f[:42]))
		}
	}
}

// asVersion1 converts a device state to a record of version 1, which has no firmware. See
// devstate/record.go for both formats.
func asVersion1(state []byte) []byte {
	const digest = sha256.Size
	n := binary.LittleEndian.Uint64(state[16:]) // size of the stream, which is followed by the digest
	old := bytes.Clone(state[:24])
	binary.LittleEndian.PutUint32(old[8:], 1)
	old = append(old, state[len(state)-digest-int(n):len(state)-digest]...)
	sum := sha256.Sum256(old)
	return append(old, sum[:]...)
}

// TestRestoredGuest_Reboots checks that a restored guest has the same memory as the saved
// one, that its card does not announce itself, and that the guest can reboot. In the end, the
// saved guest panics.
func TestRestoredGuest_Reboots(t *testing.T) { launchedGuestsReboot(t, machineType) }

// TestLong_RebootsOfOtherMachines reboots restored guests with i440fx, and with UEFI. It takes about 2 minutes.
func TestLong_RebootsOfOtherMachines(t *testing.T) {
	launchedGuestsReboot(t, "pc-i440fx-7.2")
	foreignGuestsReboot(t, func(name string) bool { return !isUsualForeign(name) })
}

func launchedGuestsReboot(t *testing.T, machines ...string) {
	for _, machine := range machines {
		t.Run(machine, func(t *testing.T) {
			m := launchLinux(t, "source", machine, false)
			must(t, m.Continue(t.Context()))
			awaitLines(t, m.Machine, m.ConsolePath(), " TICK ", 3)
			must(t, m.Stop(t.Context()))
			state, err := m.SaveDevices(t.Context())
			must(t, err)
			t.Run("restored", func(t *testing.T) { rebootRestored(t, m, machine, state, false) })
			if machine == machineType {
				t.Run("old state", func(t *testing.T) { rebootRestored(t, m, machine, asVersion1(state), true) })
			}
			must(t, m.Continue(t.Context()))
			panics(t, m.Machine)
		})
	}
}

// rebootRestored restores state and the memory of the stopped guest m in a new machine. version1
// says whether the state has no firmware.
func rebootRestored(t *testing.T, m linuxGuest, machine string, state []byte, version1 bool) {
	back := launchLinux(t, "target", machine, true)
	copyRAM(t, back.Machine, m.Machine)
	loaded, err := back.LoadDevices(t.Context(), state)
	must(t, err)
	if version1 {
		if len(loaded.Missing) > 0 || len(loaded.Replaced) != 1 || !strings.HasPrefix(loaded.Replaced[0], "pc.bios by /") {
			t.Errorf("loaded %+v, want pc.bios replaced and nothing missing", loaded)
		}
	} else {
		sameBlocks(t, m.Machine, back.Machine)
	}
	must(t, back.Continue(t.Context()))
	awaitLines(t, back.Machine, back.ConsolePath(), " TICK ", 5)
	if found := announcements(t, back.wire); len(found) > 0 {
		t.Errorf("the restored guest announced itself with frames %v, want none", found)
	}
	reset(t, back.State().WatchdogPath)
	awaitLines(t, back.Machine, back.ConsolePath(), " READY ", 1)
	awaitLines(t, back.Machine, back.ConsolePath(), " TICK ", 7)
}

// panics makes a guest's kernel panic with an unknown NMI, which must be the reason for its end.
// The guest image must contain the driver of the panic device.
func panics(t *testing.T, m *qemu.Machine) {
	t.Helper()
	mon, err := qmp.Dial(t.Context(), m.State().WatchdogPath)
	must(t, err)
	must(t, errors.Join(mon.Execute(t.Context(), "inject-nmi", nil, nil), mon.Close()))
	awaitExit(t, m)
	if why := m.ExitReason(); why != "its kernel panicked" {
		t.Errorf("exit reason %q, want %q", why, "its kernel panicked")
	}
}

func TestRestoredForeign_Reboots(t *testing.T) { foreignGuestsReboot(t, isUsualForeign) }

func isUsualForeign(name string) bool { return name == "q35_default_devices" }

// foreignGuestsReboot does the same with adopted guests. Some have the default
// devices of a PC, which include a VGA card and option ROMs, and some have UEFI firmware
// in flash.
func foreignGuestsReboot(t *testing.T, wanted func(name string) bool) {
	kernel, initrd := linuxImage(t)
	linux := []string{"-m", fmt.Sprint(linuxMemory >> 20), "-kernel", kernel, "-initrd", initrd, "-append", linuxCmdline,
		"-netdev", "hubport,id=n,hubid=0", "-device", "virtio-net-pci,netdev=n"}
	ovmf := func(t *testing.T) []string {
		mustrun.Need(t, mustrun.OVMF)
		vars := filepath.Join(t.TempDir(), "vars.fd")
		b, err := os.ReadFile(mustrun.OVMFVars)
		must(t, err)
		must(t, os.WriteFile(vars, b, 0o600))
		return []string{"-drive", "if=pflash,unit=0,format=raw,read-only=on,file=" + mustrun.OVMFCode, "-drive", "if=pflash,unit=1,format=raw,file=" + vars}
	}
	for name, args := range map[string]func(*testing.T) []string{
		"q35_default_devices":    func(*testing.T) []string { return []string{"-machine", machineType, "-device", "e1000"} },
		"i440fx_default_devices": func(*testing.T) []string { return []string{"-machine", "pc-i440fx-7.2", "-device", "virtio-net-pci"} },
		"q35_uefi":               func(t *testing.T) []string { return append(ovmf(t), "-machine", machineType, "-vga", "none") },
		"i440fx_uefi_with_vga":   func(t *testing.T) []string { return append(ovmf(t), "-machine", "pc-i440fx-7.2") },
	} {
		if !wanted(name) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			first := startForeign(t, "tcg", append(linux, args(t)...)...)
			m := adopt(t, first, "first")
			awaitLines(t, m, first.console, " TICK ", 3)
			must(t, m.Stop(t.Context()))
			state, err := m.SaveDevices(t.Context())
			must(t, err)

			button := filepath.Join(t.TempDir(), "owner")
			second := startForeign(t, "tcg", append(append(linux, args(t)...), "-S", "-incoming", "defer", "-qmp", "unix:"+button+",server=on,wait=off")...)
			r := adopt(t, second, "second")
			wantStatus(t, r, vmm.StatusIncoming)
			writeMemory(t, r, readMemory(t, m))
			load(t, r, state)
			sameBlocks(t, m, r)
			must(t, first.Process.Kill())
			must(t, r.Continue(t.Context()))
			awaitLines(t, r, second.console, " TICK ", 3)
			reset(t, button)
			awaitLines(t, r, second.console, " READY ", 1)
			awaitLines(t, r, second.console, " TICK ", 5)
		})
	}
}
