package ordinary

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"fermata/internal/cpio"
	"fermata/protocol/api"
	"fermata/protocol/mustrun"
)

const inside = "FERMATA_IN_YAMA_MACHINE"

// TestLong_Yama runs itself in a virtual machine with Debian's kernel, where it may change Yama's scope, and hide the
// processes of other users. It takes about 7 minutes.
func TestLong_Yama(t *testing.T) {
	if os.Getenv(inside) == "" {
		runInMachine(t)
		return
	}
	for _, c := range []struct {
		scope string // it cannot be lowered from 3
		site  site
		want  outcome
	}{
		{"1", site{User: user, Device: true}, outcome{live: true, liveDisks: true}},
		{"1", site{User: user}, outcome{liveDisks: true, warning: "you may not use userfaultfd"}},
		{"2", site{User: user, Device: true}, outcome{warning: "ptrace_scope is 2"}},
		{"3", site{}, outcome{warning: "ptrace_scope is 3"}},
	} {
		t.Run(fmt.Sprintf("scope %s, user %d, device %t", c.scope, c.site.User, c.site.Device), func(t *testing.T) {
			if err := os.WriteFile("/proc/sys/kernel/yama/ptrace_scope", []byte(c.scope), 0); err != nil {
				t.Fatal(err)
			}
			r := newRig(t, c.site)
			r.live(c.want)
			if c.want.live {
				r.hang()
			}
			r.loseDataPlane()
			r.checkpoint()
		})
	}
}

// hang stops the agent until its watchdog has lifted the protection of the guest's memory.
func (r *rig) hang() {
	protected := func() bool {
		maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps", r.machine().PID))
		r.must(err)
		return bytes.Contains(maps, []byte(" uw "))
	}
	r.await("all memory to arrive", func() bool {
		log, _ := os.ReadFile(r.State + ".log")
		return bytes.Contains(log, []byte("memory has arrived"))
	})
	if !protected() {
		r.t.Fatal("the guest's memory is not protected")
	}
	r.must(r.agent.Process.Signal(syscall.SIGSTOP))
	r.await("the watchdog to act", func() bool { return !protected() })
	r.must(r.agent.Process.Signal(syscall.SIGCONT))
}

// loseDataPlane kills the data plane, and waits until the guest is joined to the next.
func (r *rig) loseDataPlane() {
	plane := func() int {
		for pid, args := range r.children() {
			if strings.Contains(args, " data-plane ") {
				return pid
			}
		}
		return 0
	}
	first := plane()
	if first == 0 {
		r.t.Fatal("the agent has no data plane")
	}
	r.must(syscall.Kill(first, syscall.SIGKILL))
	r.await("the guest's card in another data plane", func() bool {
		now, ofQEMU := plane(), sockets(r.machine().PID)
		return now != first && slices.ContainsFunc(sockets(now), func(s string) bool { return slices.Contains(ofQEMU, s) })
	})
}

func sockets(pid int) (names []string) {
	links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid)) // the pattern is well-formed
	for _, link := range links {
		if name, _ := os.Readlink(link); strings.HasPrefix(name, "socket:") {
			names = append(names, name)
		}
	}
	return names
}

// runInMachine runs the calling test as the only program of a machine that has this one's QEMU, and some modules
// of the kernel.
func runInMachine(t *testing.T, modules ...string) {
	mustrun.Need(t, mustrun.QEMU, mustrun.GuestImage)
	self, selfErr := os.Executable()
	qemu, qemuErr := exec.LookPath("qemu-system-x86_64")
	busybox, busyboxErr := exec.LookPath("busybox")
	if err := errors.Join(selfErr, qemuErr, busyboxErr); err != nil {
		t.Fatal(err)
	}
	const getent = "/usr/bin/getent" // root's agent looks for the user of QEMU
	files := []string{self, qemu, busybox, getent}
	for _, pattern := range []string{
		"/usr/lib/*/qemu/accel-tcg-x86_64.so", "/usr/share/seabios/bios-256k.bin", "/usr/share/qemu/*.bin",
		"/usr/lib/ipxe/qemu/efi-virtio.rom",
	} {
		found, _ := filepath.Glob(pattern) // the patterns are well-formed
		files = append(files, found...)
	}
	libraries, _ := exec.Command("ldd", self, qemu, busybox, getent).Output() // fails for static programs
	for _, library := range regexp.MustCompile(`(/\S+) \(0x`).FindAllSubmatch(libraries, -1) {
		files = append(files, string(library[1]))
	}
	var load string
	for _, module := range modules {
		found, _ := filepath.Glob(filepath.Join(mustrun.GuestDir(t), "modules/*/kernel", module))
		if len(found) != 1 {
			t.Fatalf("the guests' kernel has %d modules %s", len(found), module)
		}
		files, load = append(files, found[0]), load+fmt.Sprintf("%s insmod %q && ", busybox, found[0])
	}
	script := fmt.Sprintf(`#!%[1]s sh
%[1]s mount -t proc -o hidepid=2 proc /proc && %[1]s mount -t devtmpfs dev /dev && %[1]s mkdir /dev/shm &&
%[1]s mount -t tmpfs shm /dev/shm && %[1]s mkdir /sys && %[1]s mount -t sysfs sys /sys && %[1]s ifconfig lo up &&
%[6]sPATH=%[2]s %[3]s=1 %[4]s -test.v -test.run '^%[5]s$'
echo "status $?"; %[1]s poweroff -f
`, busybox, filepath.Dir(qemu), inside, self, t.Name(), load)
	entries := []cpio.Entry{
		{Name: "init", Mode: 0o755, Data: []byte(script)}, {Name: "proc", Mode: fs.ModeDir | 0o555},
		{Name: "tmp", Mode: fs.ModeDir | 0o777}, {Name: "bin", Mode: fs.ModeDir | 0o755},
		{Name: "etc", Mode: fs.ModeDir | 0o755},
		{Name: "etc/passwd", Mode: 0o644, Data: []byte("nobody:x:65534:65534::/:/bin/sh\n")},
		{Name: "bin/sh", Mode: fs.ModeSymlink | 0o777, Data: []byte(busybox)},
	}
	for _, file := range slices.Compact(slices.Sorted(slices.Values(files))) {
		entries = withFile(t, entries, file)
	}
	var archive bytes.Buffer
	initrd := filepath.Join(t.TempDir(), "initrd")
	if err := errors.Join(cpio.Write(&archive, entries), os.WriteFile(initrd, archive.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	machine := exec.CommandContext(t.Context(), qemu, "-accel", "tcg", "-cpu", "max", "-m", "2G", "-nodefaults",
		"-display", "none", "-serial", "stdio", "-no-reboot", "-initrd", initrd,
		"-kernel", filepath.Join(mustrun.GuestDir(t), "vmlinuz"), "-append", "console=ttyS0 quiet panic=-1")
	machine.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	said, err := machine.CombinedOutput()
	t.Logf("the machine's console:\n%s", bytes.ReplaceAll(said, []byte("--- "), nil))
	if err != nil || !bytes.Contains(said, []byte("status 0")) || bytes.Contains(said, []byte("SKIP")) {
		t.Errorf("the test has not passed in the machine (QEMU: %v)", err)
	}
}

// withFile adds a file of this machine, and the directories that lead to it.
func withFile(t *testing.T, entries []cpio.Entry, path string) []cpio.Entry {
	for i := 1; i < len(path); i++ {
		known := func(e cpio.Entry) bool { return e.Name == path[1:i] }
		if path[i] == '/' && !slices.ContainsFunc(entries, known) {
			entries = append(entries, cpio.Entry{Name: path[1:i], Mode: fs.ModeDir | 0o755})
		}
	}
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return append(entries, cpio.Entry{Name: path[1:], Mode: 0o755, Data: data})
}

// TestLong_KVMOfAUser runs a guest under KVM for a user who may open the device only through a further group, or
// through an access control list. Without the device, it runs itself in a virtual machine whose emulated processor
// supports KVM. It takes about 3 minutes.
func TestLong_KVMOfAUser(t *testing.T) {
	if _, err := os.Stat("/dev/kvm"); err != nil && os.Getenv(inside) == "" {
		runInMachine(t, "virt/lib/irqbypass.ko", "arch/x86/kvm/kvm.ko", "arch/x86/kvm/kvm-amd.ko")
		return
	}
	mustrun.Need(t, mustrun.KVM)
	for _, way := range []string{"group", "acl"} {
		t.Run(way, func(t *testing.T) {
			r := newRig(t, site{User: user, KVM: way})
			r.guest.Accel = "kvm"
			r.create(&api.CreateGuestsRequest{})
			r.restore(r.checkpoint(), api.MemoryLoading_MEMORY_LOADING_AUTO)
		})
	}
}
