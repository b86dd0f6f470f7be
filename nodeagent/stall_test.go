package nodeagent

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
)

// statusNamed returns the status that the agent reports for a guest.
func statusNamed(t *testing.T, describe func() (*api.NodeInfo, error), guest string) *api.GuestStatus {
	t.Helper()
	info, err := describe()
	if err != nil {
		t.Fatal(err)
	}
	for _, g := range info.Guests {
		if g.Name == guest {
			return g
		}
	}
	t.Fatalf("no guest %s among %v", guest, info.Guests)
	return nil
}

// watched gives the guests of a rig a disk and starts the goroutine that watches disks.
func (b *rig) watched() {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	base := filepath.Join(b.t.TempDir(), "base.img")
	if err := os.WriteFile(base, make([]byte, pageBytes), 0o600); err != nil {
		b.t.Fatal(err)
	}
	for _, g := range b.cluster.Guests() {
		g.Spec.Disks = []*api.DiskSpec{{Name: "root", Path: base, Format: "raw", ReadOnly: true}}
		g.Bases.Load(nil) // an earlier round has identified the base image of the former disk
	}
	go func() {
		defer close(ended)
		b.agent.host.WatchStalls(ctx)
	}()
	b.t.Cleanup(func() {
		cancel()
		<-ended
	})
}

// TestStall_IsShownAndMended stops a guest by a full disk. The agent must report why, refuse to
// checkpoint the guest, and resume it as soon as there is space.
func TestStall_IsShownAndMended(t *testing.T) {
	b := newRig(t, 2)
	b.watched()
	show := func() *api.GuestStatus {
		return statusNamed(t, func() (*api.NodeInfo, error) { return b.agent.Status(t.Context()) }, "g1")
	}
	b.machines[0].noRoom.Store(true)
	b.machines[0].write()
	b.await("the agent to know why", func() bool { return strings.Contains(show().Reason, "disk root: no space left") })
	if s := show(); s.State != api.GuestState_GUEST_STATE_PAUSED {
		t.Errorf("state %v, want paused", s.State)
	}
	_, err := b.agent.PrepareRound(t.Context(), &api.PrepareRoundRequest{Round: b.round(2), Nodes: []string{"n1"}, PauseBudgetMs: 1000})
	if fault.ClassOf(err) != fault.NoSpace || !strings.Contains(err.Error(), "guest g1 on node n1 is paused: disk root: no space left") {
		t.Errorf("checkpoint: %v, want class no-space and the reason", err)
	}
	b.finish(2, false)
	b.machines[0].noRoom.Store(false)
	b.allRun()
	b.await("the reason to disappear", func() bool { return show().Reason == "" })
	b.checkpoint(3)
}

// TestStall_FailureIsExplained lets a guest fail while its QEMU continues to exist.
func TestStall_FailureIsExplained(t *testing.T) {
	b := newRig(t, 1)
	b.machines[0].failed.Store(true)
	s := statusNamed(t, func() (*api.NodeInfo, error) { return b.agent.Status(t.Context()) }, "g1")
	_, err := b.agent.PrepareRound(t.Context(), &api.PrepareRoundRequest{Round: b.round(2), Nodes: []string{"n1"}, PauseBudgetMs: 1000})
	if s.State != api.GuestState_GUEST_STATE_PAUSED || fault.ClassOf(err) != fault.Invalid {
		t.Fatalf("state %v, checkpoint: %v; want paused and class invalid", s.State, err)
	}
	for _, want := range []string{"its kernel panicked, noticed at 2", "fermata rollback c"} {
		if !strings.Contains(s.Reason, want) || !strings.Contains(err.Error(), want) {
			t.Errorf("reason %q, checkpoint: %v; want %q in both", s.Reason, err, want)
		}
	}
	b.finish(2, false)
	b.machines[0].failed.Store(false)
	b.checkpoint(3)
}

// TestStall_InTheMiddleOfACut lets a guest's disk become full during a cut. The round fails, and
// the other guest is resumed.
func TestStall_InTheMiddleOfACut(t *testing.T) {
	b := newRig(t, 2)
	m := b.machines[0]
	m.noRoom.Store(true)
	m.onStop = func(context.Context) error { m.write(); return nil } // a request that Stop drains
	if err := b.cut(2, stepBudget); fault.ClassOf(err) != fault.NoSpace || !strings.Contains(err.Error(), "guest g1 on node n1 is paused") {
		t.Errorf("cut: %v, want class no-space and the guest", err)
	}
	b.finish(2, false) // returns only when the round has resumed the guests
	b.await("the other guest to run", func() bool { return b.status(1) == vmm.StatusRunning })
	b.nothingCopied()
	m.onStop = nil
	m.noRoom.Store(false)
	b.watched()
	b.allRun()
	b.checkpoint(3)
}
