package nodeagent

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/vmm/qemu"
)

func (b *rig) createRequest(cluster string, epoch uint64, guests ...*api.GuestSpec) *api.CreateGuestsRequest {
	return &api.CreateGuestsRequest{Fence: b.fence, Cluster: cluster, Epoch: epoch, Guests: guests}
}

// TestCreateGuests_RepetitionLeavesARunningClusterAlone repeats a request after the release. If
// that reset the journal to "not released", the next agent would keep the guests gated.
func TestCreateGuests_RepetitionLeavesARunningClusterAlone(t *testing.T) {
	b := newRig(t, 1)
	spec := b.cluster.Guests()[0].Spec
	var updates int
	err := b.agent.keeper.Create(t.Context(), b.createRequest("c", 1, spec), func(u *api.CreateGuestsUpdate) error {
		if u.Created {
			updates++
		}
		return nil
	})
	if err != nil || updates != 1 {
		t.Errorf("repeated request: %v, %d guests reported as created, want 1", err, updates)
	}
	for name, req := range map[string]*api.CreateGuestsRequest{
		"a newer incarnation": b.createRequest("c", 2, spec),
		"other guests, newer": b.createRequest("c", 2, &api.GuestSpec{Name: "g7"}),
		"one more guest":      b.createRequest("c", 1, spec, &api.GuestSpec{Name: "g7"}),
		"another size":        b.createRequest("c", 1, &api.GuestSpec{Name: "g1", MemoryBytes: 1}),
	} {
		if err := b.agent.keeper.Create(t.Context(), req, nil); fault.ClassOf(err) != fault.Exists {
			t.Errorf("%s: %v, want class exists", name, err)
		}
	}
	records, err := b.agent.host.Journal.Clusters()
	if err != nil {
		t.Fatal(err)
	}
	if rec := records["c"]; !rec.Released || rec.Epoch != 1 {
		t.Errorf("journal of the cluster: %+v, want it released in epoch 1", rec)
	}
	b.checkpoint(2)
}

func TestCreateGuests_LeavesNothingWhenOneFails(t *testing.T) {
	b := newRig(t, 0)
	kernel := filepath.Join(t.TempDir(), "kernel")
	if err := os.WriteFile(kernel, []byte("\x00kernel"), 0o600); err != nil {
		t.Fatal(err)
	}
	// The second card is refused after the files and the first socket pair were created.
	nics := []*api.NICSpec{{Name: "a", Network: "lan", Mac: "02:00:00:00:00:01"}, {Name: "b", Network: "lan", Mac: "02:00:00:00:00:01"}}
	err := b.agent.keeper.Create(t.Context(), b.createRequest("d", 1,
		&api.GuestSpec{Name: "g1", MemoryBytes: 64 << 20, Kernel: kernel, Nics: nics},
		&api.GuestSpec{Name: "g2", MemoryBytes: 64 << 20, Kernel: kernel + ".missing"},
	), nil)
	if fault.ClassOf(err) != fault.Invalid {
		t.Errorf("error = %v, want class invalid", err)
	}
	guests, err := b.agent.host.Journal.Guests()
	if err != nil {
		t.Fatal(err)
	}
	left, err := filepath.Glob(filepath.Join(b.agent.host.GuestsDir(), "d.*"))
	if err != nil {
		t.Fatal(err)
	}
	if len(guests) != 0 || len(left) != 0 {
		t.Errorf("left in the journal: %v, directories left: %v, want none", guests, left)
	}
	if free := b.agent.host.MemoryFree(); free != b.agent.cfg.MemoryBytes {
		t.Errorf("%d bytes of memory are free, want all %d", free, b.agent.cfg.MemoryBytes)
	}
	if _, err := b.agent.wire.Plane.ClusterStats("d"); err == nil {
		t.Error("the data plane still knows the cluster")
	}
}

// TestEnter_OldOrdersAreNotCarriedOut lets one call wait for its turn until its caller gives up,
// and another one until its coordinator is deposed.
func TestEnter_OldOrdersAreNotCarriedOut(t *testing.T) {
	b := newRig(t, 1)
	if err := b.cluster.TakeTurn(t.Context()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	errs := make(chan error)
	go func() { errs <- b.agent.keeper.Destroy(ctx, &api.DestroyGuestsRequest{Fence: b.fence, Cluster: "c"}) }()
	cancel()
	if err := <-errs; fault.ClassOf(err) != fault.Aborted {
		t.Errorf("a call whose caller gave up: %v, want class aborted", err)
	}
	waits, deposed := make(chan struct{}), b.fence
	go func() {
		c, err := b.agent.host.Fence(t.Context(), "c", deposed)
		close(waits)
		if err == nil {
			_, _, err = b.agent.host.Enter(t.Context(), c.Name, deposed)
		}
		errs <- err
	}()
	<-waits
	if _, err := b.agent.host.Fence(t.Context(), "c", &api.Fence{Store: 1, Token: 2}); err != nil {
		t.Fatal(err)
	}
	b.fence = &api.Fence{Store: 1, Token: 2}
	b.cluster.EndTurn()
	if err := <-errs; fault.ClassOf(err) != fault.Stale {
		t.Errorf("a call of a deposed coordinator: %v, want class stale", err)
	}
	if n := len(b.cluster.Guests()); n != 1 {
		t.Errorf("%d guests left, want 1", n)
	}
}

// TestRecover_ListsWhatEnded recovers a guest that ended while no agent was running, and one whose
// creation was interrupted.
func TestRecover_ListsWhatEnded(t *testing.T) {
	b := newRig(t, 0)
	a := b.agent
	ended, err := json.Marshal(qemu.State{Version: 1, PID: 1, BootID: "an earlier one"})
	if err != nil {
		t.Fatal(err)
	}
	for _, rec := range []journal.Guest{
		{Cluster: "c", Name: "ended", Spec: json.RawMessage(`{"name":"ended","memoryBytes":"16777216"}`), Machine: ended, Created: true},
		{Cluster: "c", Name: "half", Spec: json.RawMessage(`{"name":"half"}`)},
	} {
		if err := a.host.Journal.PutGuest(rec); err != nil {
			t.Fatal(err)
		}
		if err := os.MkdirAll(a.host.MemoryPath(rec.Cluster, rec.Name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := b.cluster.EndRounds(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := a.keeper.Recover(t.Context()); err != nil {
		t.Fatal(err)
	}
	info, err := a.Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if len(info.Guests) != 1 || info.Guests[0].Name != "ended" || info.Guests[0].State != api.GuestState_GUEST_STATE_DEAD ||
		!strings.Contains(info.Guests[0].Reason, "ended while no agent was running") {
		t.Errorf("guests %v, want only the dead one, with the reason", info.Guests)
	}
	if err := a.keeper.Destroy(t.Context(), &api.DestroyGuestsRequest{Fence: b.fence, Cluster: "c"}); err != nil {
		t.Fatal(err)
	}
	guests, err := a.host.Journal.Guests()
	if err != nil {
		t.Fatal(err)
	}
	left, err := filepath.Glob(filepath.Join(a.cfg.MemoryDir, "*"))
	if err != nil {
		t.Fatal(err)
	}
	if len(guests) != 0 || len(left) != 0 {
		t.Errorf("left in the journal: %v, memory files left: %v, want none", guests, left)
	}
}

// TestLeave_ResumesAdoptedGuests destroys the guests although a round has not resumed them. An
// adopted guest lives on, so it must run again.
func TestLeave_ResumesAdoptedGuests(t *testing.T) {
	b := newRig(t, 1)
	if err := b.cluster.EndRounds(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.cluster.SetRounds(stuckRounds{})
	b.cluster.Guests()[0].Spec.Adopt = "/run/g1.qmp"
	resumed := false
	b.machines[0].onContinue = func(context.Context) error {
		resumed = true
		return nil
	}
	if err := b.agent.keeper.Leave(t.Context(), b.cluster, true); err != nil {
		t.Fatal(err)
	}
	if !resumed {
		t.Error("the adopted guest is still paused")
	}
}

// stuckRounds are rounds that do not resume their guests in time.
type stuckRounds struct{ guest.Rounds }

func (stuckRounds) End(context.Context) error { return context.DeadlineExceeded }

func (stuckRounds) GiveUpGuests(context.Context) round.Epoch { return 0 }
