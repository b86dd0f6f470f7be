package fencer_test

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/nodeagent/fencer"
	"fermata/protocol/fencing"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/process"
)

// guest is a process that stands for a QEMU.
type guest struct {
	t *testing.T
	fencer.Guest
}

func newGuest(t *testing.T, adopted bool) guest {
	cmd := exec.Command("sleep", "1000")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have been killed already
		_ = cmd.Wait()
	})
	id, err := process.Identify(cmd.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	return guest{t, fencer.Guest{ID: id, Adopted: adopted}}
}

// state returns the state of the process as in proc_pid_stat(5), or "" if it does not exist.
func (g guest) state() string {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", g.PID)) // empty after an error
	_, rest, _ := strings.Cut(string(stat), ") ")
	state, _, _ := strings.Cut(rest, " ")
	return state
}

func (g guest) await(state string) {
	g.t.Helper()
	waittest.Until(g.t, 20*time.Second, "the process has the state "+state, func() bool { return g.state() == state })
}

const runs, stopped = "S", "T"

func start(t *testing.T) *fencer.Fencer {
	f := fencer.New(hclog.NewNullLogger())
	var running sync.WaitGroup
	running.Go(func() { f.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return f
}

// set gives f one order, whose lease has an age.
func set(t *testing.T, f *fencer.Fencer, policy fencing.Policy, age, ttl time.Duration, guests ...guest) {
	t.Helper()
	o := fencer.Order{Cluster: "c", Epoch: 1, Policy: policy, Lease: fencer.Lease{Begun: fencer.Now() - age, TTL: ttl}}
	for _, g := range guests {
		o.Guests = append(o.Guests, g.Guest)
	}
	if err := f.Set([]fencer.Order{o}); err != nil {
		t.Fatal(err)
	}
}

func TestIsolate_StopsAdoptedGuestsUntilARenewal(t *testing.T) {
	f, ours, adopted := start(t), newGuest(t, false), newGuest(t, true)
	set(t, f, fencing.Isolate, 0, 50*time.Millisecond, ours, adopted)
	adopted.await(stopped)
	ours.await(runs)
	if got := f.Isolated(); len(got) != 1 {
		t.Errorf("isolated: %v", got)
	}
	set(t, start(t), fencing.Isolate, 0, time.Hour, ours, adopted) // a new process gets the renewal
	set(t, f, fencing.Isolate, 0, time.Hour, ours, adopted)
	adopted.await(runs)

	// A guest whose cluster was restarted elsewhere stays stopped.
	set(t, f, fencing.Isolate, time.Hour, time.Hour, adopted)
	if err := f.Set(nil); err != nil {
		t.Fatal(err)
	}
	adopted.await(stopped)
}

func TestEnd_KillsGuestsAfterTheirIsolation(t *testing.T) {
	f, g := start(t), newGuest(t, true)
	// A process that was itself stopped has an old order. It must not kill guests before the renewal can arrive.
	set(t, f, fencing.End, 10*time.Hour, time.Hour, g)
	g.await(stopped)
	if !f.Needed() {
		t.Error("the fencer is not needed while its guest exists")
	}
	set(t, f, fencing.End, 0, 50*time.Millisecond, g)
	// The process need not stay a zombie: it is a child of the fencer's process here, so the fencer may reap it.
	waittest.Until(t, 20*time.Second, "the process to end", func() bool {
		state := g.state()
		return state == "Z" || state == ""
	})
	if f.Needed() {
		t.Error("the fencer is needed without a guest")
	}
}
