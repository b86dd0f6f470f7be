package guests

import (
	"bufio"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fermata/protocol/mustrun"
)

// bootBudget is more than twenty times the 4.4 s that a run takes under TCG.
const bootBudget = 2 * time.Minute

// TestGuest_BootsRunsAndEnds boots one guest with plain QEMU. Its MPI program must compute the same
// result as on the host, and it must wait for the end of its writer.
func TestGuest_BootsRunsAndEnds(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.GuestImage)
	dir := mustrun.GuestDir(t)
	ctx, cancel := context.WithTimeout(t.Context(), bootBudget)
	defer cancel()
	cluster := Cluster{Count: 1, Work: RunMPI | RunDirty, MPI: MPI{Side: 64, Iterations: 40, Every: 20}, PowerOff: true,
		Writer: Writer{MiB: 1, Rate: 1, Length: time.Second}}
	if err := cluster.Validate(); err != nil {
		t.Fatal(err)
	}
	want, err := Native(ctx, dir, cluster.MPI)
	if err != nil {
		t.Fatal(err)
	}

	kinds := lastLines(bootAlone(ctx, t, cluster, func(Line) bool { return false }))
	ready, _ := kinds["READY"].Body.(Ready)
	if ready.Guest != Name(1) || ready.Role != "mpi+dirty" || ready.Count != 1 || ready.Uptime <= 0 {
		t.Errorf("READY: %+v", ready)
	}
	if tick, _ := kinds["TICK"].Body.(Tick); tick.N == 0 {
		t.Error("no TICK")
	}
	if done, _ := kinds["MPI-DONE"].Body.(MPIDone); done.Checksum != want || done.Ranks != 1 {
		t.Errorf("MPI-DONE: %+v, want checksum %s", done, want)
	}
	if end, _ := kinds["DIRTY-END"].Body.(Dirty); !end.Ended {
		t.Error("no DIRTY-END")
	}
	if exit, ok := kinds["DIRTY-EXIT"].Body.(DirtyExit); !ok || exit.Status != 0 {
		t.Errorf("DIRTY-EXIT: found %t, status %d, want status 0", ok, exit.Status)
	}
	if _, ok := kinds["POWEROFF"]; !ok {
		t.Error("no POWEROFF")
	}
}

// TestGuest_RewritesMemoryAndDisk boots one guest that rewrites memory and a disk. It must find no
// error in them.
func TestGuest_RewritesMemoryAndDisk(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.GuestImage)
	ctx, cancel := context.WithTimeout(t.Context(), bootBudget)
	defer cancel()
	disk := filepath.Join(t.TempDir(), "disk")
	if err := os.WriteFile(disk, make([]byte, 1<<16), 0o600); err != nil {
		t.Fatal(err)
	}
	cluster := Cluster{Count: 1, Work: RunDirty, PowerOff: true,
		Writer: Writer{MiB: 1, BallastMiB: 2, Rate: 8, Threads: 2, Every: 200 * time.Millisecond}}
	if err := cluster.Validate(); err != nil {
		t.Fatal(err)
	}
	// After two rounds through memory and disk, everything has been checked at least once.
	checked := func(d Dirty) bool { return d.Generation >= 2 && d.Records >= 2*16 }
	enough := func(l Line) bool {
		d, _ := l.Body.(Dirty)
		return checked(d)
	}
	console := bootAlone(ctx, t, cluster, enough,
		"-drive", "if=none,id=disk,format=raw,file="+disk, "-device", "virtio-blk-pci,drive=disk")
	if start, _ := lastLines(console)["DIRTY-START"].Body.(DirtyStart); start.Pages != 256 || start.Ballast != 512 || start.Threads != 2 {
		t.Errorf("DIRTY-START: %+v", start)
	}
	s, err := Summarise(map[string]io.Reader{Name(1): strings.NewReader(console)})
	if err != nil {
		t.Fatal(err)
	}
	last := s.Dirty[Name(1)]
	if last.Bad+last.BadRecords+s.DirtyBad != 0 {
		t.Errorf("DIRTY: %+v, %d bad", last, s.DirtyBad)
	}
	if !checked(last) {
		t.Errorf("DIRTY: %+v, the writer has ended before it had checked everything", last)
	}
}

// bootAlone boots a guest of the cluster with plain QEMU and the devices in extra. It waits until the
// guest has powered off or a line is enough, and returns its console up to there.
func bootAlone(ctx context.Context, t *testing.T, cluster Cluster, enough func(Line) bool, extra ...string) string {
	t.Helper()
	dir := mustrun.GuestDir(t)
	args := []string{
		"-nodefaults", "-vga", "none", "-display", "none", "-no-reboot",
		"-machine", "pc-q35-7.2,accel=tcg", "-cpu", "qemu64", "-smp", "1,maxcpus=2", "-m", "128",
		"-kernel", filepath.Join(dir, "vmlinuz"), "-initrd", filepath.Join(dir, "initrd.img"),
		"-netdev", "hubport,id=net,hubid=0", "-device", "virtio-net-pci,netdev=net,mac=" + MAC(1, 0).String(),
		"-append", cluster.Cmdline(1), "-chardev", "stdio,id=console,signal=off", "-serial", "chardev:console",
	}
	qemu := exec.CommandContext(ctx, "qemu-system-x86_64", append(args, extra...)...)
	var console, complaints strings.Builder
	qemu.Stderr = &complaints
	out, err := qemu.StdoutPipe()
	if err == nil {
		err = qemu.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	killed := false
	for lines := bufio.NewScanner(out); !killed && lines.Scan(); {
		text := lines.Text() + "\n"
		console.WriteString(text)
		if line, ok := Parse(text); ok && enough(line) {
			killed = qemu.Process.Kill() == nil
		}
	}
	if err := qemu.Wait(); err != nil && !killed {
		t.Fatalf("qemu: %v\n%s\n%s", err, complaints.String(), console.String())
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(console.String())
		}
	})
	return console.String()
}

// lastLines returns the last line of each kind.
func lastLines(console string) map[string]Line {
	kinds := map[string]Line{}
	for text := range strings.Lines(console) {
		if line, ok := Parse(text); ok {
			kinds[line.Kind] = line
		}
	}
	return kinds
}

func TestNative_RefusesNonsense(t *testing.T) {
	mustrun.Need(t, mustrun.GuestImage)
	dir := mustrun.GuestDir(t)
	_, err := Native(t.Context(), dir, MPI{Side: -1, Iterations: 1, Every: 1})
	if err == nil || !strings.Contains(err.Error(), "grid size: -1") {
		t.Errorf("error %v, want the program's complaint", err)
	}
	if _, err := Native(t.Context(), t.TempDir(), QuickMPI()); err == nil {
		t.Error("no error for a program that does not exist")
	}
}
