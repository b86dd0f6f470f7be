package trials

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/vmm/vmmtest"
)

// stranger is a QEMU that Fermata did not start. Its guest rewrites its memory and
// checks it.
type stranger struct {
	r               *rig
	name            string
	socket, console string
	pid             int
	ended           <-chan struct{} // closed when the process has ended
}

// strangersWork is the program of a stranger's guest.
var strangersWork = guests.Cluster{
	Count: 1, Work: guests.RunDirty, Tick: 100 * time.Millisecond, Writer: guests.Writer{MiB: 32, Every: 100 * time.Millisecond},
}

func newStranger(r *rig, name string) *stranger {
	dir := r.TempDir()
	return &stranger{r: r, name: name, socket: filepath.Join(dir, "qmp"), console: filepath.Join(dir, "console")}
}

// boot starts QEMU with as few options as possible. extra are further ones.
func (s *stranger) boot(extra ...string) {
	s.r.Helper()
	image := mustrun.GuestDir(s.r)
	args := []string{
		"-name", s.name, "-accel", "tcg", "-machine", "pc-q35-7.2", "-cpu", "qemu64", "-m", "256", "-display", "none", "-nic", "none",
		"-kernel", filepath.Join(image, "vmlinuz"), "-initrd", filepath.Join(image, "initrd.img"), "-append", strangersWork.Cmdline(1),
		"-chardev", "file,id=c,append=on,path=" + s.console, "-serial", "chardev:c",
		"-qmp", "unix:" + s.socket + ",server=on,wait=off",
	}
	cmd := exec.Command("qemu-system-x86_64", append(args, extra...)...)
	var said bytes.Buffer
	cmd.Stderr = &said
	if err := cmd.Start(); err != nil {
		s.r.Fatal(err)
	}
	ended := make(chan struct{})
	s.ended = ended
	go func() {
		defer close(ended)
		_ = cmd.Wait()
	}()
	s.pid = cmd.Process.Pid
	s.r.Cleanup(func() {
		_ = cmd.Process.Kill()
		<-ended
		if s.r.Failed() {
			s.r.Logf("standard error of QEMU %s: %s", s.name, said.Bytes())
		}
	})
}

// kill ends QEMU and removes its socket.
func (s *stranger) kill() {
	s.r.Helper()
	if err := unix.Kill(s.pid, unix.SIGKILL); err != nil {
		s.r.Fatal(err)
	}
	<-s.ended
	if err := os.Remove(s.socket); err != nil && !errors.Is(err, os.ErrNotExist) {
		s.r.Fatal(err)
	}
}

func (s *stranger) awaitSocket() {
	s.r.Helper()
	err := labrun.Poll(s.r.Context(), stepBudget, "guest "+s.name+" to listen", func() (bool, error) {
		return vmmtest.ProcessListens(s.pid, s.socket)
	})
	if err != nil {
		s.r.Fatal(err)
	}
}

// lines returns the number of the guest's last heartbeat and all reports of its writer.
func (s *stranger) lines() (tick uint64, dirty []guests.Dirty) {
	s.r.Helper()
	b, err := os.ReadFile(s.console)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		s.r.Fatal(err)
	}
	labrun.Each(b, func(l guests.Line) {
		if d, ok := l.Body.(guests.Dirty); ok {
			dirty = append(dirty, d)
		}
	})
	return lastTick(b), dirty
}

// works waits until the guest has printed more heartbeats and has checked its memory
// again. It fails the test if the guest found an error in its memory.
func (s *stranger) works(budget time.Duration) {
	s.r.Helper()
	first, before := s.lines()
	err := labrun.Poll(s.r.Context(), budget, "heartbeats of guest "+s.name, func() (bool, error) {
		now, dirty := s.lines()
		return now >= first+3 && len(dirty) >= len(before)+2, nil
	})
	if err != nil {
		s.r.Fatal(err)
	}
	_, dirty := s.lines()
	if last := dirty[len(dirty)-1]; last.Bad != 0 || last.BadRecords != 0 {
		s.r.Fatalf("guest %s found %d bad pages, and %d bad records on its disk", s.name, last.Bad, last.BadRecords)
	}
}

// strangersRecords is the number of records that fit on a stranger's disk.
const strangersRecords = 32

// newDisk creates a qcow2 file on a raw backing file in dir, and returns its path.
func (r *rig) newDisk(dir string) string {
	r.Helper()
	base, top := filepath.Join(dir, "base.raw"), filepath.Join(dir, "the disk.qcow2")
	err := os.WriteFile(base, bytes.Repeat([]byte{1}, strangersRecords*4096), 0o644)
	if err := errors.Join(err, run(r.Context(), "qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", base, top)); err != nil {
		r.Fatal(err)
	}
	return top
}

// rewritesDisk waits until the guest has checked and rewritten every record on its disk.
//
// Preconditions: the guest has reported since it was started or restored.
func (s *stranger) rewritesDisk() {
	s.r.Helper()
	_, before := s.lines()
	err := labrun.Poll(s.r.Context(), stepBudget, "guest "+s.name+" to rewrite its disk", func() (bool, error) {
		_, now := s.lines()
		return now[len(now)-1].Records > before[len(before)-1].Records+strangersRecords, nil
	})
	if err != nil {
		s.r.Fatal(err)
	}
	s.works(stepBudget)
}

// continuedFrom checks that the guest continues from a checkpoint, which was taken after
// the heartbeat before. A guest that has booted again counts from 1.
func (s *stranger) continuedFrom(before uint64) {
	s.r.Helper()
	if now, _ := s.lines(); now < before {
		s.r.Errorf("guest %s: heartbeat %d after its restart, heartbeat %d before its checkpoint", s.name, now, before)
	}
}

// tracked reports whether any memory of the process is registered with a userfaultfd
// ("um" and "uw" in proc_pid_smaps(5)).
func (s *stranger) tracked() bool {
	s.r.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps", s.pid))
	if err != nil {
		s.r.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		if flags, ok := strings.CutPrefix(line, "VmFlags:"); ok && (strings.Contains(flags, " uw") || strings.Contains(flags, " um")) {
			return true
		}
	}
	return false
}

// report is the part of a checkpoint's report that says how each guest was captured.
type report struct {
	Guests []struct {
		Name string `json:"name"`
		Mode string `json:"mode"`
	} `json:"guests"`
}

// TestLong_Adoption_OfQEMUsThatSomebodyElseStarted adopts two guests, checkpoints them, kills
// their agents and releases the guests. Then it adopts and checkpoints them again, kills
// them, and restores them in two new QEMUs. It takes about 1 minute.
func TestLong_Adoption_OfQEMUsThatSomebodyElseStarted(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.UFFD)
	r := newRig(t, 2)
	r.start()
	a, b := newStranger(r, "a"), newStranger(r, "b")
	shm, err := os.MkdirTemp("/dev/shm", "fermata-stranger-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(shm) })
	// Guest a has anonymous memory. Guest b has two processors and shared memory.
	shared := []string{"-smp", "2", "-object", "memory-backend-file,id=ram,share=on,size=256M,mem-path=" + filepath.Join(shm, "ram"), "-machine", "memory-backend=ram"}
	disk := r.newDisk(t.TempDir()) // only guest a has one
	drive := []string{"-drive", "if=virtio,id=root,format=qcow2,file=" + disk}
	a.boot(drive...)
	b.boot(shared...)
	both := func(budget time.Duration) {
		t.Helper()
		a.works(budget)
		b.works(budget)
	}
	both(bootBudget)

	r.refused(fault.Invalid, []string{"absolute"}, "adopt", r.cluster, "a=n1:relative")
	r.refused(fault.NotFound, []string{"nosuch"}, "release", "nosuch")
	r.refused(fault.Invalid, []string{"no QEMU listens"}, "adopt", r.cluster, "a=n1:"+a.socket+"x")
	twin := newStranger(r, "twin") // without locks, as on some parallel file systems
	twin.boot("-bios", vmmtest.IdleBIOS(t), "-drive", "if=virtio,file.locking=off,format=qcow2,file="+disk)
	twin.awaitSocket()
	r.refused(fault.Invalid, []string{"shared disk", "guest a on node n1", "guest twin on node n2"}, "adopt", r.cluster, "a=n1:"+a.socket, "twin=n2:"+twin.socket)
	twin.kill()
	where := []string{"adopt", r.cluster, "a=n1:" + a.socket, "b=n2:" + b.socket}
	r.must(nil, where...)
	both(stepBudget)
	var kept checkpoint
	for _, mode := range []string{"live", "live", "stop", "live"} {
		var rep report
		r.must(&rep, "checkpoint", r.cluster, "--mode", mode, "-o", "json")
		for _, g := range rep.Guests {
			if g.Mode != mode {
				t.Errorf("guest %s was captured by mode %s, want %s", g.Name, g.Mode, mode)
			}
		}
		if len(rep.Guests) != 2 {
			t.Errorf("the report lists %d guests, want 2", len(rep.Guests))
		}
		both(stepBudget)
	}
	if !a.tracked() || !b.tracked() {
		t.Error("the guests' writes are not tracked between checkpoints")
	}

	// The agents are killed. The guests keep running, and the new agents find them.
	for _, node := range []string{"n1", "n2"} {
		if err := run(t.Context(), "kill", "-KILL", r.agentPID(node)); err != nil {
			t.Fatal(err)
		}
	}
	both(stepBudget)
	err = labrun.Poll(t.Context(), stepBudget, "a checkpoint to succeed again", func() (bool, error) {
		return r.Command(t.Context(), t.Output(), &kept, "checkpoint", r.cluster, "--mode", "live", "-o", "json") == nil, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	both(stepBudget)

	r.must(nil, "release", r.cluster)
	both(stepBudget)
	if a.tracked() || b.tracked() {
		t.Error("the guests' writes are tracked after their release")
	}
	r.refused(fault.NotFound, []string{r.cluster}, "cluster", "show", r.cluster)
	// A running QEMU cannot load a checkpoint. The attempt does not disturb its guest.
	r.refused(fault.Invalid, []string{"-incoming defer"}, "restart", r.cluster)
	both(stepBudget)

	// Both guests are adopted again, and then they are lost.
	r.must(nil, where...)
	ticks := map[*stranger]uint64{}
	for _, s := range []*stranger{a, b} {
		ticks[s], _ = s.lines()
	}
	r.must(&kept, "checkpoint", r.cluster, "--mode", "stop", "-o", "json")
	export := []string{"checkpoints", "disk", "export", kept.ID, "a", "root", disk, "--overwrite"}
	r.refused(fault.Busy, []string{"in use"}, export...)
	a.rewritesDisk()
	for _, s := range []*stranger{a, b} {
		s.kill()
	}
	a.boot(append(drive, "-S", "-incoming", "defer")...)
	b.boot(append(shared, "-S", "-incoming", "defer")...)
	a.awaitSocket()
	b.awaitSocket()
	// The disk is newer than the checkpoint. The refusal leaves the other QEMU waiting.
	r.refused(fault.Mismatch, []string{"`fermata checkpoints disk export " + kept.ID + " a root '" + disk + "' --overwrite`"}, "restart", r.cluster)
	a.kill()
	r.must(nil, export...)
	a.boot(append(drive, "-S", "-incoming", "defer")...)
	a.awaitSocket()
	r.must(nil, "restart", r.cluster)
	both(stepBudget)
	a.rewritesDisk()
	for s, before := range ticks {
		s.continuedFrom(before)
	}
	r.must(nil, "checkpoint", r.cluster, "--mode", "live")
	both(stepBudget)
	r.must(nil, "release", r.cluster)
	both(stepBudget)
}

// TestLong_Adoption_OfAGuestOfLibvirt adopts a guest whose QEMU was started by libvirt in its usual way: without
// privileges, with libvirt's own monitor, in a seccomp sandbox. Only a second QMP socket is added. It takes about 1
// minute.
func TestLong_Adoption_OfAGuestOfLibvirt(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.UFFD, mustrun.Libvirt)
	r := newRig(t, 1)
	v := startLibvirt(r)
	r.start()
	s := v.create()
	s.works(bootBudget)
	if owner, err := os.Stat(fmt.Sprintf("/proc/%d", s.pid)); err != nil || owner.Sys().(*syscall.Stat_t).Uid == 0 {
		t.Fatalf("QEMU runs as root, or is gone: %v, %v", owner, err)
	}

	r.must(nil, "adopt", r.cluster, "g1=n1:"+s.socket)
	var before uint64
	var kept checkpoint
	for range 3 {
		before, _ = s.lines()
		r.must(&kept, "checkpoint", r.cluster, "--mode", "live", "-o", "json")
		s.works(stepBudget)
	}
	// Between checkpoints, QEMU's NBD server is free for libvirt.
	v.beginBackup(s)
	r.refused(fault.Aborted, []string{"backup job"}, "checkpoint", r.cluster)
	s.rewritesDisk()
	if state := v.virsh("domstate", s.name); !strings.HasPrefix(state, "running") {
		t.Errorf("libvirt reports the state %q after the checkpoints, want running", state)
	}
	v.virsh("destroy", s.name)

	r.must(nil, "checkpoints", "disk", "export", kept.ID, "g1", "virtio-disk0", v.disk, "--overwrite")
	next := v.create("-incoming", "defer")
	r.must(nil, "rollback", r.cluster)
	next.works(stepBudget)
	next.continuedFrom(before)
	next.rewritesDisk()
	if state := v.virsh("domstate", s.name); !strings.HasPrefix(state, "running") {
		t.Errorf("libvirt reports the state %q after the rollback, want running", state)
	}
	r.must(nil, "checkpoint", r.cluster)
	r.must(nil, "release", r.cluster)
	if nodes := v.virsh("qemu-monitor-command", s.name, `{"execute": "query-named-block-nodes"}`); strings.Contains(nodes, "fermata-snap") {
		t.Errorf("the release has left nodes or bitmaps: %s", nodes)
	}
	next.works(stepBudget)
	if next.tracked() {
		t.Error("the guest's writes are tracked after its release")
	}
	v.virsh("destroy", s.name)
}

// libvirt is a session libvirtd that belongs to a user without privileges.
type libvirt struct {
	r          *rig
	dir, disk  string
	credential *syscall.Credential
}

// libvirtUser exists in every Debian system (package base-passwd) and is not used here
// otherwise.
const libvirtUser = "games"

func startLibvirt(r *rig) *libvirt {
	r.Helper()
	u, err := user.Lookup(libvirtUser)
	if err != nil {
		r.Fatal(err)
	}
	uid, err := strconv.Atoi(u.Uid)
	if err != nil {
		r.Fatal(err)
	}
	gid, err := strconv.Atoi(u.Gid)
	if err != nil {
		r.Fatal(err)
	}
	// Not r.TempDir: libvirt's user must be able to enter the directory, and the paths of
	// sockets must be short.
	dir, err := os.MkdirTemp("", "fermata-libvirt-")
	if err != nil {
		r.Fatal(err)
	}
	v := &libvirt{r: r, dir: dir, credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}
	r.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			r.Error(err)
		}
	})
	image := mustrun.GuestDir(r)
	for _, name := range []string{"vmlinuz", "initrd.img"} {
		b, err := os.ReadFile(filepath.Join(image, name))
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, name), b, 0o644)
		}
		if err != nil {
			r.Fatal(err)
		}
	}
	config := filepath.Join(dir, "home", "config", "libvirt", "qemu.conf")
	if err := errors.Join(os.Mkdir(filepath.Join(dir, "run"), 0o700), os.MkdirAll(filepath.Dir(config), 0o700)); err != nil {
		r.Fatal(err)
	}
	// Otherwise libvirtd starts a virtlogd, which runs for minutes after libvirtd has ended.
	if err := os.WriteFile(config, []byte("stdio_handler = \"file\"\n"), 0o600); err != nil {
		r.Fatal(err)
	}
	v.disk = r.newDisk(dir)
	err = filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		return errors.Join(err, os.Chown(path, uid, gid))
	})
	if err != nil {
		r.Fatal(err)
	}
	daemon := v.command("libvirtd")
	log, err := os.Create(filepath.Join(dir, "libvirtd.log"))
	if err != nil {
		r.Fatal(err)
	}
	defer log.Close()
	daemon.Stdout, daemon.Stderr = log, log
	if err := daemon.Start(); err != nil {
		r.Fatal(err)
	}
	r.Cleanup(func() {
		// The guests would outlive their libvirtd.
		if list := v.virsh("list", "--name"); strings.TrimSpace(list) != "" {
			for name := range strings.FieldsSeq(list) {
				v.virsh("destroy", name)
			}
		}
		_ = daemon.Process.Signal(unix.SIGTERM)
		_ = daemon.Wait()
		if r.Failed() {
			b, _ := os.ReadFile(log.Name())
			r.Logf("libvirtd: %s", b[max(0, len(b)-4<<10):])
		}
	})
	err = labrun.Poll(r.Context(), stepBudget, "libvirtd to answer", func() (bool, error) {
		return v.command("virsh", "-c", "qemu:///session", "list").Run() == nil, nil
	})
	if err != nil {
		r.Fatal(err)
	}
	return v
}

// command returns a command that runs as the session's user.
func (v *libvirt) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	home := filepath.Join(v.dir, "home")
	cmd.Dir = v.dir
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + home, "XDG_RUNTIME_DIR=" + filepath.Join(v.dir, "run"),
		"XDG_CONFIG_HOME=" + filepath.Join(home, "config"), "XDG_CACHE_HOME=" + filepath.Join(home, "cache"), "XDG_DATA_HOME=" + filepath.Join(home, "data"),
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: v.credential}
	return cmd
}

func (v *libvirt) virsh(args ...string) string {
	v.r.Helper()
	out, err := v.command("virsh", append([]string{"-q", "-c", "qemu:///session"}, args...)...).CombinedOutput()
	if err != nil {
		v.r.Errorf("virsh %s: %v: %s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// beginBackup makes libvirt export the guest's disk over NBD.
func (v *libvirt) beginBackup(s *stranger) {
	v.r.Helper()
	file := filepath.Join(v.dir, "backup.xml")
	xml := fmt.Sprintf("<domainbackup mode='pull'><server transport='unix' socket='%s/backup'/></domainbackup>", v.dir)
	if err := os.WriteFile(file, []byte(xml), 0o644); err != nil {
		v.r.Fatal(err)
	}
	v.virsh("backup-begin", s.name, file)
}

// create makes libvirt start the guest. If there are qemuArgs, libvirt does not let the
// guest run, so that it can load a checkpoint.
func (v *libvirt) create(qemuArgs ...string) *stranger {
	v.r.Helper()
	s := &stranger{r: v.r, name: "g1", socket: filepath.Join(v.dir, "qmp"), console: filepath.Join(v.dir, "console")}
	if err := os.Remove(s.socket); err != nil && !errors.Is(err, os.ErrNotExist) {
		v.r.Fatal(err)
	}
	var more strings.Builder
	for _, a := range append([]string{"-qmp", "unix:" + s.socket + ",server=on,wait=off"}, qemuArgs...) {
		fmt.Fprintf(&more, "<qemu:arg value='%s'/>", a)
	}
	xml := fmt.Sprintf(`<domain type='qemu' xmlns:qemu='http://libvirt.org/schemas/domain/qemu/1.0'>
  <name>%s</name><memory unit='MiB'>256</memory><vcpu>1</vcpu>
  <os><type arch='x86_64' machine='pc-q35-7.2'>hvm</type>
    <kernel>%s/vmlinuz</kernel><initrd>%s/initrd.img</initrd><cmdline>%s</cmdline></os>
  <features><acpi/></features>
  <cpu mode='custom'><model>qemu64</model></cpu>
  <devices>
    <emulator>/usr/bin/qemu-system-x86_64</emulator>
    <serial type='file'><source path='%s' append='on'/></serial>
    <disk type='file'><driver type='qcow2'/><source file='%s'/><target dev='vda' bus='virtio'/></disk>
    <memballoon model='virtio'/>
  </devices>
  <qemu:commandline>%s</qemu:commandline>
</domain>`, s.name, v.dir, v.dir, strangersWork.Cmdline(1), s.console, v.disk, more.String())
	file := filepath.Join(v.dir, "domain.xml")
	if err := os.WriteFile(file, []byte(xml), 0o644); err != nil {
		v.r.Fatal(err)
	}
	args := []string{"create", file}
	if len(qemuArgs) > 0 {
		args = append(args, "--paused")
	}
	v.virsh(args...)
	b, err := os.ReadFile(filepath.Join(v.dir, "run", "libvirt", "qemu", "run", s.name+".pid"))
	if err != nil {
		v.r.Fatal(err)
	}
	if s.pid, err = strconv.Atoi(strings.TrimSpace(string(b))); err != nil {
		v.r.Fatal(err)
	}
	s.awaitSocket()
	return s
}
