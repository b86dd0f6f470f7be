package trials

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/coordinator/history"
	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// bringSmall starts a cluster of one small guest. keys are further keys of the guest, and rest continues the
// specification.
func (r *rig) bringSmall(g guests.DiskGuest, keys, rest string) {
	r.Helper()
	r.app.Count = 1
	path := filepath.Join(r.Dir, "cluster.yaml")
	if err := os.WriteFile(path, []byte(labrun.DiskSpec(r.cluster, mustrun.GuestDir(r), guests.MinMemoryMiB, g)+keys+rest), 0o600); err != nil {
		r.Fatal(err)
	}
	r.must(nil, "cluster", "create", "-f", path)
	r.must(nil, "cluster", "start", r.cluster)
}

// inGuest runs a command in the guest of bringSmall.
func (r *rig) inGuest(command string) string {
	r.Helper()
	ctx, cancel := context.WithTimeout(r.Context(), bootBudget)
	defer cancel()
	g, err := r.DiskGuest(ctx, r.cluster)
	if err != nil {
		r.Fatal(err)
	}
	defer g.Close()
	said, err := g.Run(ctx, command)
	if err != nil {
		r.Fatal(err)
	}
	return said
}

func (r *rig) awaitEvent(kind string, after time.Time) history.EntryDocument {
	r.Helper()
	e, err := r.AwaitEvent(r.Context(), stepBudget, kind, after)
	if err != nil {
		r.must(nil, "events")
		r.logGuests()
		r.Fatal(err)
	}
	return e
}

// logGuests shows whether the guests, or their QEMUs, have stopped.
func (r *rig) logGuests() {
	r.Helper()
	consoles, _ := filepath.Glob(filepath.Join(r.Dir, "nodes", "*", "state", "guests", "*", "console.log"))
	for _, path := range consoles {
		r.Logf("%s:\n%s", path, labrun.Tail(path))
	}
	threads, err := exec.Command("ps", "-L", "-o", "pid,tid,stat,wchan:30,comm", "-C", "qemu-system-x86").Output()
	r.Logf("threads of QEMUs (%v):\n%s", err, threads)
}

func (r *rig) awaitCalm() []labrun.Placed {
	r.Helper()
	placed, err := r.AwaitCalm(r.Context(), stepBudget, r.cluster)
	if err != nil {
		r.must(nil, "events")
		r.Fatal(err)
	}
	return placed
}

// startWatchdog starts the guest's watchdog device with a short time, and never resets it. The guests' kernel
// has no driver for it, so the script writes the registers itself (Intel 6300ESB datasheet, chapter 16).
const startWatchdog = `d=/sys/bus/pci/devices/0000:00:1c.0; read b _ <$d/resource; ` +
	`for r in 0 4; do devmem $((b+12)) 16 0x80; devmem $((b+12)) 16 0x86; devmem $((b+r)) 32 200; done; ` +
	`printf '\002' | dd of=$d/config bs=1 seek=104 conv=notrunc`

// TestRecovery_OfEveryEnding lets a guest fail in each way, until the coordinator gives up.
func TestRecovery_OfEveryEnding(t *testing.T) {
	r := newRig(t, 1)
	r.start()
	r.bringSmall(guests.DiskGuest{}, "    watchdog_device: true\n", "policies: {recovery: {mode: auto, attempts: 3, back_off: 100ms}}\n")
	r.inGuest("work=saved")
	taken := r.checkpoint()
	soon := func(command string) func() {
		return func() { r.inGuest("work=lost; (sleep 0.2; " + command + ") & true") }
	}
	crash := soon("echo c >/proc/sysrq-trigger")
	for _, c := range []struct {
		event string
		fail  func()
	}{
		{history.GuestExited, func() {
			if err := syscall.Kill(r.awaitCalm()[0].PID, syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
		}},
		{history.GuestPanicked, crash},
		{history.GuestHung, soon(startWatchdog)},
	} {
		begun := time.Now()
		c.fail()
		r.awaitEvent(c.event, begun)
		if op := r.awaitEvent(history.Recovery+history.Done, begun).Operation; op.CheckpointID != taken.ID || r.inGuest("echo $work") != "saved" {
			t.Errorf("after %s: %+v; want the guest as it was at %s", c.event, op, taken.ID)
		}
	}
	begun := time.Now()
	crash()
	if e := r.awaitEvent(history.CrashLoop, begun); !strings.Contains(e.Text, "panicked") {
		t.Errorf("%+v does not name the failure", e)
	}

	r.must(nil, "rollback", r.cluster)
	if e := r.awaitEvent(history.Restart+history.Done, begun); !strings.HasPrefix(e.Operation.By, "operator ") {
		t.Errorf("the rollback is attributed to %q, want the operator's certificate", e.Operation.By)
	}
	soon("poweroff -f")()
	r.awaitEvent(history.GuestPoweredOff, begun)
	r.must(nil, "cluster", "stop", r.cluster) // which a recovery would refuse
	if all, err := r.Events(t.Context(), history.Recovery+history.Done, begun); len(all) > 0 || err != nil {
		t.Errorf("a guest that has powered itself off was recovered: %+v, %v", all, err)
	}
	r.must(nil, "events")
}
