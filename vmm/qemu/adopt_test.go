package qemu_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qmp"
	"fermata/vmm/vmmtest"
)

// foreign is a QEMU process that was not started by this package.
type foreign struct {
	*exec.Cmd
	socket, console string
}

// startForeign starts QEMU with its default devices, as a job script would.
func startForeign(t *testing.T, accel string, extra ...string) *foreign {
	t.Helper()
	dir := t.TempDir()
	f := &foreign{socket: filepath.Join(dir, "qmp"), console: filepath.Join(dir, "console")}
	args := []string{
		"-display", "none", "-accel", accel, "-cpu", "qemu64", "-m", fmt.Sprint(vmmtest.ProgramMemory >> 20),
		"-serial", "file:" + f.console, "-qmp", "unix:" + f.socket + ",server=on,wait=off",
	}
	if !slices.Contains(extra, "-boot") {
		args = append(args, "-kernel", programFile(t))
	}
	f.Cmd = exec.Command("qemu-system-x86_64", append(args, extra...)...)
	f.Stderr = os.Stderr
	must(t, f.Start())
	t.Cleanup(func() {
		_ = f.Process.Kill()
		_ = f.Wait()
	})
	waittest.Until(t, budget, "QEMU to listen", func() bool {
		listens, err := vmmtest.Listens(f.socket)
		must(t, err)
		return listens
	})
	return f
}

func adopt(t *testing.T, f *foreign, name string) *qemu.Machine {
	t.Helper()
	m, err := qemu.Adopt(t.Context(), name, f.socket, t.TempDir())
	must(t, err)
	t.Cleanup(func() {
		if err := m.Detach(); err != nil {
			t.Error(err)
		}
	})
	return m
}

func mainMemory(t *testing.T, m *qemu.Machine) vmm.Memory {
	t.Helper()
	for _, mem := range m.Memory() {
		if mem.Size == vmmtest.ProgramMemory && strings.Contains(mem.Name, "ram") && !strings.Contains(mem.Name, "vram") {
			return mem
		}
	}
	t.Fatalf("no main memory among %+v", m.Memory())
	return vmm.Memory{}
}

func awaitCount(t *testing.T, m *qemu.Machine, atLeast uint32) uint32 {
	t.Helper()
	for deadline := time.Now().Add(budget); ; time.Sleep(5 * time.Millisecond) { // polls, with a deadline
		c, err := vmmtest.ReadCounter(mainMemory(t, m))
		must(t, err)
		if c.Started && c.Count >= atLeast {
			return c.Count
		}
		if time.Now().After(deadline) {
			t.Fatalf("guest is at step %d, want %d", c.Count, atLeast)
		}
	}
}

// readMemory returns the contents of the machine's Memory, by block name.
func readMemory(t *testing.T, m *qemu.Machine) map[string][]byte {
	t.Helper()
	all := map[string][]byte{}
	for _, mem := range m.Memory() {
		f, err := os.Open(mem.Path)
		must(t, err)
		b := make([]byte, mem.Size)
		_, err = io.ReadFull(io.NewSectionReader(f, mem.Offset, int64(mem.Size)), b)
		must(t, errors.Join(err, f.Close()))
		all[mem.Name] = b
	}
	return all
}

func writeMemory(t *testing.T, m *qemu.Machine, all map[string][]byte) {
	t.Helper()
	for _, mem := range m.Memory() {
		f, err := os.OpenFile(mem.Path, os.O_WRONLY, 0)
		must(t, err)
		_, err = f.WriteAt(all[mem.Name], mem.Offset)
		must(t, errors.Join(err, f.Close()))
	}
}

// TestAdopt_SavesAndRestoresWhatSomebodyElseStarted saves and restores adopted guests with
// every type of memory that QEMU supports.
func TestAdopt_SavesAndRestoresWhatSomebodyElseStarted(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	shm, err := os.MkdirTemp("/dev/shm", "adopt-test-")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(shm) })
	shared := func(object string) []string {
		return []string{"-object", object + ",id=ram,share=on,size=16M", "-machine", machineType + ",memory-backend=ram"}
	}
	for name, memory := range map[string]func(string) []string{
		"anonymous": func(string) []string { return []string{"-machine", machineType} },
		"i440fx":    func(string) []string { return []string{"-machine", "pc-i440fx-7.2"} },
		"memfd":     func(string) []string { return shared("memory-backend-memfd") },
		// Each guest has its own file. Otherwise the second one would start with the first
		// one's counter in its RAM.
		"tmpfs": func(of string) []string { return shared("memory-backend-file,mem-path=" + filepath.Join(shm, of)) },
	} {
		for _, accel := range []string{"tcg", "kvm"} {
			t.Run(name+"_"+accel, func(t *testing.T) {
				if accel == "kvm" {
					mustrun.Need(t, mustrun.KVM)
				}
				first := startForeign(t, accel, memory(accel+"-first")...)
				m := adopt(t, first, "first")
				wantStatus(t, m, vmm.StatusRunning)
				reached := awaitCount(t, m, 50)
				must(t, m.Stop(t.Context()))
				state, err := m.SaveDevices(t.Context())
				must(t, err)
				ram := readMemory(t, m)
				cut, err := vmmtest.ReadCounter(mainMemory(t, m))
				must(t, err)
				was, err := m.Fingerprint(t.Context())
				must(t, err)
				must(t, m.Continue(t.Context()))
				awaitCount(t, m, cut.Count+50)
				if cut.Count < reached {
					t.Errorf("the guest was saved at step %d, want at least step %d, which it had reached", cut.Count, reached)
				}

				second := startForeign(t, accel, append(memory(accel+"-second"), "-S", "-incoming", "defer")...)
				r := adopt(t, second, "second")
				wantStatus(t, r, vmm.StatusIncoming)
				is, err := r.Fingerprint(t.Context())
				must(t, err)
				must(t, was.Compatible(is))
				writeMemory(t, r, ram)
				load(t, r, state)
				must(t, r.Continue(t.Context()))
				awaitCount(t, r, cut.Count+50)
				wantStatus(t, r, vmm.StatusRunning)

				// The first guest's output up to the save, followed by the second one's, must
				// be consecutive. The program also reports if its registers and RAM disagree.
				before, err := os.ReadFile(first.console)
				must(t, err)
				after, err := os.ReadFile(second.console)
				must(t, err)
				line := fmt.Appendf(nil, "C %08x\n", cut.Count+2)
				i := bytes.Index(before, line)
				if i < 0 || !bytes.Contains(after, line) {
					t.Fatalf("step %d is missing on a console", cut.Count+2)
				}
				if _, err := vmmtest.CheckConsole(string(before[:i])+string(after[bytes.Index(after, line):]), 1); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

func TestAdopt_LeavesTheMachineToItsOwner(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	f := startForeign(t, "tcg", "-machine", machineType)
	m := adopt(t, f, "guest")
	if err := m.Kill(t.Context()); !errors.Is(err, vmm.ErrForeign) {
		t.Errorf("kill: %v, want ErrForeign", err)
	}
	if _, err := m.LoadDevices(t.Context(), nil); !errors.Is(err, vmm.ErrCorrupt) {
		t.Errorf("load: %v, want ErrCorrupt", err)
	}
	// An agent that has restarted finds the machine with the record.
	must(t, m.Detach())
	again, err := qemu.Attach(t.Context(), m.State())
	must(t, err)
	wantStatus(t, again, vmm.StatusRunning)
	must(t, again.Detach())
	if err := f.Process.Signal(unix.Signal(0)); err != nil {
		t.Errorf("QEMU has ended after Detach: %v", err)
	}
	if _, err := os.Stat(f.socket); err != nil {
		t.Errorf("QEMU's socket is gone after Detach: %v", err)
	}
}

func TestAttach_RefusesTheSocketOfAnotherQEMU(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	f, other := startForeign(t, "tcg", "-machine", machineType), startForeign(t, "tcg", "-machine", machineType)
	m := adopt(t, f, "guest")
	must(t, errors.Join(m.Detach(), adopt(t, other, "other").Detach(), os.Rename(other.socket, f.socket)))
	if _, err := qemu.Attach(t.Context(), m.State()); !errors.Is(err, vmm.ErrForeign) {
		t.Errorf("attach: %v, want ErrForeign", err)
	}
}

func TestAdopt_RefusesWhatItCannotCapture(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	disk := filepath.Join(t.TempDir(), "disk")
	must(t, os.WriteFile(disk, make([]byte, 1<<20), 0o600))
	ordinary := filepath.Join(t.TempDir(), "memory")
	for _, tc := range []struct {
		name, says string
		args       []string
	}{
		{"private_file", "share=on", []string{"-object", "memory-backend-file,id=ram,size=16M,mem-path=" + ordinary, "-machine", "memory-backend=ram"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := startForeign(t, "tcg", tc.args...)
			_, err := qemu.Adopt(t.Context(), "guest", f.socket, t.TempDir())
			if !errors.Is(err, vmm.ErrForeign) || !strings.Contains(err.Error(), tc.says) {
				t.Errorf("adopt: %v, want ErrForeign and %q", err, tc.says)
			}
		})
	}
	t.Run("read_only_disk", func(t *testing.T) {
		f := startForeign(t, "tcg", "-drive", "if=virtio,read-only=on,format=raw,file="+disk)
		adopt(t, f, "guest")
	})
	t.Run("ordinary_file", func(t *testing.T) {
		f := startForeign(t, "tcg", "-object", "memory-backend-file,share=on,id=ram,size=16M,mem-path="+ordinary, "-machine", "memory-backend=ram")
		m := adopt(t, f, "guest")
		if err := m.Trackable(t.Context()); !errors.Is(err, vmm.ErrUntrackable) {
			t.Errorf("trackable: %v, want ErrUntrackable", err)
		}
	})
	t.Run("not_qemu", func(t *testing.T) {
		socket := vmmtest.ServeMonitor(t, func(string) string { return `"return": {}` })
		if _, err := qemu.Adopt(t.Context(), "guest", socket, t.TempDir()); !errors.Is(err, vmm.ErrForeign) {
			t.Errorf("adopt: %v, want ErrForeign", err)
		}
	})
}

// TestAdopt_RefusesWhatQEMUCannotSave uses devices with which xen-save-devices-state would
// crash QEMU or lose state. QEMU 11.1 can save an nvme, unless that has a memory buffer.
func TestAdopt_RefusesWhatQEMUCannotSave(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	disk := filepath.Join(t.TempDir(), "disk")
	must(t, os.WriteFile(disk, make([]byte, 1<<20), 0o600))
	for device, args := range map[string][]string{
		"nvme":    {"-drive", "if=none,id=d,read-only=on,format=raw,file=" + disk, "-device", "nvme,drive=d,serial=1,cmb_size_mb=1"},
		"usb-mtp": {"-device", "usb-ehci", "-device", "usb-mtp,rootdir=" + t.TempDir()},
		"usb-uas": {"-device", "usb-ehci", "-device", "usb-uas"},
	} {
		t.Run(device, func(t *testing.T) {
			f := startForeign(t, "tcg", append(args, "-machine", machineType)...)
			if _, err := qemu.Adopt(t.Context(), "guest", f.socket, t.TempDir()); !errors.Is(err, vmm.ErrUnsavable) || !strings.Contains(err.Error(), device) {
				t.Errorf("adopt: %v, want ErrUnsavable and %q", err, device)
			}
		})
	}
}

// TestAdopt_NoticesWhatIsPluggedInLater plugs devices into an adopted guest with which Adopt
// would have refused it.
func TestAdopt_NoticesWhatIsPluggedInLater(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU)
	disk := filepath.Join(t.TempDir(), "disk")
	must(t, os.WriteFile(disk, make([]byte, 1<<20), 0o600))
	type command struct {
		name string
		args map[string]any
	}
	node := command{"blockdev-add", map[string]any{"driver": "raw", "node-name": "hot", "file": map[string]any{"driver": "file", "filename": disk}}}
	for _, tc := range []struct {
		name string
		plug []command
		want error
		says string
	}{
		{"memory", []command{
			{"object-add", map[string]any{"qom-type": "memory-backend-ram", "id": "hotram", "size": 128 << 20}},
			{"device_add", map[string]any{"driver": "pc-dimm", "id": "dimm", "memdev": "hotram"}},
		}, vmm.ErrForeign, "hotram"},
		{"nvme", []command{node, {"device_add", map[string]any{"driver": "nvme", "drive": "hot", "serial": "1", "cmb_size_mb": 1, "bus": "root1"}}}, vmm.ErrUnsavable, "QEMU cannot save it"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			own := filepath.Join(t.TempDir(), "owner")
			f := startForeign(t, "tcg", "-machine", machineType, "-m", "16,slots=2,maxmem=1G", "-device", "pcie-root-port,id=root1,chassis=1",
				"-qmp", "unix:"+own+",server=on,wait=off")
			m := adopt(t, f, "guest")
			must(t, m.ReadySave(t.Context()))
			must(t, m.Stop(t.Context()))
			_, err := m.SaveDevices(t.Context())
			must(t, err)
			must(t, m.Continue(t.Context()))

			owner, err := qmp.Dial(t.Context(), own)
			must(t, err)
			defer owner.Close()
			for _, c := range tc.plug {
				must(t, owner.Execute(t.Context(), c.name, c.args, nil))
			}
			if err := m.ReadySave(t.Context()); !errors.Is(err, tc.want) || !strings.Contains(err.Error(), tc.says) {
				t.Errorf("ready to save: %v, want %v and %q", err, tc.want, tc.says)
			}
			// SaveDevices repeats the checks.
			must(t, m.Stop(t.Context()))
			if _, err := m.SaveDevices(t.Context()); !errors.Is(err, tc.want) {
				t.Errorf("save: %v, want %v", err, tc.want)
			}
			must(t, m.Continue(t.Context()))
			wantStatus(t, m, vmm.StatusRunning)
		})
	}
}
