package trials

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"fermata/coordinator/history"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/qmp"
	"fermata/vmm/vmmtest"
)

// finishingRig has the guests g1 to g4 without an operating system. Only g4 is on node n2.
type finishingRig struct{ *rig }

func newFinishingRig(t *testing.T, args ...string) finishingRig {
	r := finishingRig{newRig(t, 2, args...)}
	r.withFailpoints()
	kernel, spec := filepath.Join(r.Dir, "program"), filepath.Join(r.Dir, "cluster.yaml")
	placeFile(t, kernel, vmmtest.Program(), time.Now())
	text := fmt.Sprintf("name: %s\nnetworks: [{name: lan}]\ndefaults: {accel: tcg, machine: pc-q35-7.2, cpu: qemu64, "+
		"memory: 16MiB, kernel: %s}\nguests:\n", r.cluster, kernel)
	base := filledFile(t)
	for i, node := range []string{"n1", "n1", "n1", "n2"} {
		text += fmt.Sprintf("- {name: g%d, node: %s, nics: [{network: lan}], disks: [{name: d, path: %s, format: raw}]}\n",
			i+1, node, base)
	}
	placeFile(t, spec, []byte(text), time.Now())
	r.start()
	r.must(nil, "cluster", "create", "-f", spec)
	r.must(nil, "cluster", "start", r.cluster)
	return r
}

// finish lets a guest fill the first sector of its disk with the last byte of its name, and power off.
func (r finishingRig) finish(guest string) {
	r.Helper()
	sockets, err := filepath.Glob(filepath.Join(r.Dir, "nodes/*/state/guests", r.cluster+"."+guest, "guard.sock"))
	if err != nil || len(sockets) != 1 {
		r.Fatalf("monitors %v, %v, want one", sockets, err)
	}
	const write = `qemu-io -d /machine/peripheral/disk-d/virtio-backend "write -P %d 0 512"`
	r.powerOff(sockets[0], fmt.Sprintf(write, guest[1]))
}

// powerOff sends a command to the human monitor behind a QMP socket, and then lets the guest power off.
func (r *rig) powerOff(socket, last string) {
	r.Helper()
	mon, err := qmp.Dial(r.Context(), socket)
	r.check(err)
	defer func() { _ = mon.Close() }() // QEMU has closed it
	human := func(line string) error {
		return mon.Execute(r.Context(), "human-monitor-command", map[string]string{"command-line": line}, nil)
	}
	r.check(human(last))
	waittest.Until(r, stepBudget, "QEMU to end", func() bool {
		return human("o /h 0x604 0x2000") != nil // ACPI's sleep state S5, once the firmware has set the port up
	})
}

// wantOff takes a checkpoint and compares the guests that are off, in it and on the nodes, with want.
func (r finishingRig) wantOff(want string) {
	r.Helper()
	var taken, cluster struct {
		ID, State string
		Guests    []struct{ Name, Mode, State string }
	}
	r.must(&taken, "checkpoint", r.cluster, "-o", "json")
	r.must(&cluster, "cluster", "show", r.cluster, "-o", "json")
	var off string
	for i, g := range taken.Guests {
		isOff := g.Mode == "powered-off"
		if runs := cluster.Guests[i].State == "running"; runs == isOff || cluster.State != "running" {
			r.Errorf("guest %s has mode %s in the checkpoint, and the cluster is %+v", g.Name, g.Mode, cluster)
		}
		if !isOff {
			continue
		}
		off += g.Name
		r.wantFinalDisk(taken.ID, g.Name)
	}
	if off != want {
		r.Fatalf("%s has %q as powered off, want %q", taken.ID, off, want)
	}
}

// wantFinalDisk checks that a checkpoint has what finish has written.
func (r finishingRig) wantFinalDisk(id, guest string) {
	r.Helper()
	path := filepath.Join(r.TempDir(), "disk")
	r.must(nil, "checkpoints", "disk", "export", id, guest, "d", path, "--format", "raw")
	got, err := os.ReadFile(path)
	final := append(bytes.Repeat([]byte{guest[1]}, 512), bytes.Repeat([]byte{0xba}, 1<<20-512)...)
	if err != nil || !bytes.Equal(got, final) {
		r.Errorf("%s lacks the final disk of guest %s (%v)", id, guest, err)
	}
}

// whileNoAgentRuns calls f and replaces the agent of a node, which learns nothing of what f has done.
func (r finishingRig) whileNoAgentRuns(node string, running int, f func()) {
	r.Helper()
	pid, err := r.AgentPID(node)
	r.check(err)
	r.check(syscall.Kill(pid, syscall.SIGSTOP))
	f()
	r.check(r.RenewAgent(r.Context(), node, "", r.cluster, running))
	waittest.Until(r, stepBudget, "the agent to serve", func() bool {
		var shown struct{ State string }
		r.must(&shown, "cluster", "show", r.cluster, "-o", "json")
		return shown.State == "running"
	})
}

// TestFinishedGuests powers the guests of a cluster off one by one.
func TestFinishedGuests(t *testing.T) {
	r := newFinishingRig(t)
	first := r.checkpoint()

	r.finish("g4") // the only guest of its node
	r.wantOff("g4")
	r.wantOff("g4")

	r.whileNoAgentRuns("n1", 2, func() { r.finish("g3") })
	r.wantOff("g3g4")

	held := filepath.Join(r.Dir, "held")
	r.arm("n1", fmt.Sprintf("%s=hold(%s)@1", failpoint.AgentAfterPrepare, held))
	during := make(chan error, 1)
	go func() { during <- r.Command(r.Context(), r.Output(), nil, "checkpoint", r.cluster) }()
	waittest.Until(r, stepBudget, "the round", func() bool { _, err := os.Stat(held); return err == nil })
	r.finish("g2")
	r.check(os.Remove(held))
	r.check(<-during)

	r.must(nil, "rollback", r.cluster, "--on", "g3=n2")
	r.wantOff("g2g3g4")
	r.whileNoAgentRuns("n2", 1, func() {})
	r.wantOff("g2g3g4")

	r.finish("g1")
	waittest.Until(r, stepBudget, "the cluster to end", func() bool {
		var shown struct{ State string }
		r.must(&shown, "cluster", "show", r.cluster, "-o", "json")
		return shown.State == "ended"
	})
	r.must(nil, "restart", r.cluster)
	r.wantOff("g2g3g4")
	r.refused(fault.Busy, []string{"is running"}, "restart", r.cluster)

	r.must(nil, "rollback", r.cluster, "--from", first.ID)
	r.wantOff("")
}

// plug connects node n2 or cuts it off, and waits until the coordinator has noticed.
func (r *rig) plug(in bool) {
	r.Helper()
	r.check(r.Plug(r.Context(), "n2", in))
	waittest.Until(r, stepBudget, "the node to come or go", func() bool {
		var list struct{ Nodes []struct{ Alive bool } }
		r.must(&list, "node", "list", "-o", "json")
		return list.Nodes[0].Alive && list.Nodes[1].Alive == in
	})
}

// TestLong_FinishedGuests_OnALostNode takes checkpoints while the node of a finished guest is away. It takes about 1
// minute.
func TestLong_FinishedGuests_OnALostNode(t *testing.T) {
	r := newFinishingRig(t, "--lease", fenceLease.String())
	r.checkpoint()
	r.finish("g4")
	waittest.Until(r, stepBudget, "the coordinator to hear of it", func() bool {
		events, err := r.Events(r.Context(), history.GuestPoweredOff, time.Time{})
		return err == nil && len(events) > 0
	})
	r.plug(false)
	r.refused(fault.Unavailable, []string{"no checkpoint has its final disks", "bring the node back"},
		"checkpoint", r.cluster)
	r.plug(true)
	r.wantOff("g4")

	r.plug(false)
	r.checkpoint()
	last := r.checkpoint()
	for _, id := range r.checkpointIDs() {
		if id != last.ID {
			r.must(nil, "checkpoints", "delete", id)
		}
	}
	r.wantFinalDisk(last.ID, "g4")
	r.plug(true)
	r.wantOff("g4")
	r.must(nil, "rollback", r.cluster, "--from", last.ID, "--on", "g4=n1")
	r.wantOff("g4")
}

// TestFinishedGuests_Adopted powers off an adopted guest with a writable disk.
func TestFinishedGuests_Adopted(t *testing.T) {
	r := newRig(t, 1)
	r.start()
	kernel := filepath.Join(r.Dir, "program")
	placeFile(t, kernel, vmmtest.Program(), time.Now())
	program := []string{"-kernel", kernel, "-m", "64"} // the last options count
	done, busy, own := newStranger(r, "done"), newStranger(r, "busy"), filepath.Join(r.TempDir(), "qmp")
	done.boot(append(program, "-qmp", "unix:"+own+",server=on,wait=off",
		"-drive", "if=virtio,format=raw,file="+filledFile(t))...)
	busy.boot(program...)
	done.awaitSocket()
	busy.awaitSocket()
	r.must(nil, "adopt", r.cluster, "done=n1:"+done.socket, "busy=n1:"+busy.socket)
	r.powerOff(own, "info status")
	<-done.ended
	wantWarning := func() {
		t.Helper()
		var taken struct{ Warnings []string }
		r.must(&taken, "checkpoint", r.cluster, "-o", "json")
		if len(taken.Warnings) != 1 || !strings.Contains(taken.Warnings[0], "powered off (done); keep their files") {
			t.Errorf("warnings %q, want one about the disks of guest done", taken.Warnings)
		}
	}
	wantWarning()

	busy.kill()
	busy.boot(append(program, "-S", "-incoming", "defer")...)
	busy.awaitSocket()
	r.must(nil, "rollback", r.cluster)
	wantWarning()
	r.must(nil, "release", r.cluster)
}
