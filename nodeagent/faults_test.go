package nodeagent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
	"fermata/vmm"
	"fermata/vmm/qmp"
)

// The tests of package injector show what faults do to real guests. These are about the calls.

func (m *fakeMachine) Command(context.Context, string, any) error { return nil }
func (m *fakeMachine) Reset(context.Context) error                { return nil }
func (m *fakeMachine) RAM(context.Context) ([]vmm.Span, error)    { return nil, vmm.ErrUnsupported }

func (m *fakeMachine) RealTime(context.Context) (time.Time, error) { return time.Time{}, &qmp.Error{} }

func pauseOf(guests ...string) *api.Fault {
	return &api.Fault{Kind: injection.Pause, Guests: guests, ForMs: 3_600_000, Seed: 1}
}

func (b *rig) faultRequest(id string, f *api.Fault) *api.BeginFaultRequest {
	return &api.BeginFaultRequest{Fence: b.fence, Cluster: "c", Epoch: 1, Id: id, Fault: f, Whole: &api.Injection{Id: id}}
}

func (b *rig) inject(id string, f *api.Fault) *api.FaultState {
	b.t.Helper()
	state, err := b.agent.faults.Begin(b.t.Context(), b.faultRequest(id, f))
	if err != nil {
		b.t.Fatal(err)
	}
	return state
}

func (b *rig) faults(undo ...string) []*api.FaultState {
	b.t.Helper()
	reply, err := b.agent.faults.Read(b.t.Context(), &api.ReadFaultsRequest{Fence: b.fence, Cluster: "c", Undo: undo})
	if err != nil {
		b.t.Fatal(err)
	}
	return reply.GetFaults()
}

func (b *rig) faultFiles() []string {
	b.t.Helper()
	files, err := filepath.Glob(filepath.Join(b.agent.cfg.StateDir, "faults", "*", "*"))
	if err != nil {
		b.t.Fatal(err)
	}
	return files
}

func TestBeginFault_RefusesWithoutChangingAnything(t *testing.T) {
	b := newRig(t, 4)
	b.fence = &api.Fence{Store: 1, Token: 2}
	b.inject("first", pauseOf("g2"))
	b.cluster.Guests()[1].Spec.GuestAgent = true
	b.cluster.Guests()[2].Spec.Adopt = "/run/g3.qmp"
	b.machines[3].failed.Store(true)
	type request = api.BeginFaultRequest
	for _, c := range []struct {
		change func(*request)
		class  fault.Class
		text   string
	}{
		{func(r *request) { r.Fence = &api.Fence{Store: 1, Token: 1} }, fault.Stale, "deposed"},
		{func(r *request) { r.Epoch = 7 }, fault.Aborted, "does not run in epoch 7"},
		{func(r *request) { r.Cluster = "d" }, fault.NotFound, "no guests"},
		{func(r *request) { r.Id = "" }, fault.Invalid, "the ID"},
		{func(r *request) { r.Id = "first" }, fault.Exists, "another fault"},
		{func(r *request) { r.Fault = nil }, fault.Invalid, "no kind of fault"},
		{func(r *request) { r.Fault.ForMs = 0 }, fault.Invalid, `needs "for"`},
		{func(r *request) { r.Fault = pauseOf("g1", "g9") }, fault.NotFound, "g9"},
		{func(r *request) { r.Fault = pauseOf("g1", "g2") }, fault.Invalid, "in use by the injected fault first (pause)"},
		{func(r *request) { r.Fault = pauseOf("g1", "g3") }, fault.Invalid, "pause of guest g3: it is adopted"},
		{func(r *request) { r.Fault = pauseOf("g1", "g4") }, fault.Invalid, "its kernel panicked"},
		{func(r *request) {
			r.Fault = &api.Fault{Kind: injection.Clock, Guests: []string{"g1"}, StepMs: 1}
		}, fault.Invalid, "no guest agent"},
		{func(r *request) {
			r.Fault = &api.Fault{Kind: injection.Clock, Guests: []string{"g2"}, StepMs: -1 << 42}
		}, fault.Invalid, "at most 100 years"},
		{func(r *request) {
			r.Fault = &api.Fault{Kind: injection.Clock, Guests: []string{"g2"}, StepMs: 1}
		}, fault.Invalid, "it is stopped: injected fault first"},
	} {
		for _, checkOnly := range []bool{true, false} {
			req := b.faultRequest("second", pauseOf("g1"))
			req.CheckOnly = checkOnly
			c.change(req)
			_, err := b.agent.faults.Begin(t.Context(), req)
			if fault.ClassOf(err) != c.class || !strings.Contains(err.Error(), c.text) {
				t.Errorf("%v: %v, want class %s and %q", req, err, c.class, c.text)
			}
		}
	}
	req := b.faultRequest("second", pauseOf("g1"))
	req.CheckOnly = true
	if _, err := b.agent.faults.Begin(t.Context(), req); err != nil {
		t.Error(err)
	}
	if listed := b.faults("first"); len(listed) != 1 || b.status(0) != vmm.StatusRunning {
		t.Errorf("faults %v, and g1 is %s; want only the first fault", listed, b.status(0))
	}
}

func TestBeginFault_StrikesOnceForEachID(t *testing.T) {
	b := newRig(t, 2)
	first := b.inject("a", pauseOf("g1", "g2"))
	want := &api.FaultState{Id: "a", Active: true, Hits: 2, Whole: &api.Injection{Id: "a"},
		GuestHits: map[string]uint64{"g1": 1, "g2": 1}}
	if again := b.inject("a", pauseOf("g1", "g2")); !proto.Equal(first, want) || !proto.Equal(again, want) {
		t.Errorf("states %v and %v, want %v", first, again, want)
	}
	b.faults("a", "unknown")
	want.Active = false
	if late := b.inject("a", pauseOf("g1", "g2")); !proto.Equal(late, want) || b.status(0) != vmm.StatusRunning {
		t.Errorf("after its end: state %v, and g1 is %s; want %v", late, b.status(0), want)
	}
}

func TestBeginFault_UndoesAllIfOneGuestFails(t *testing.T) {
	b := newRig(t, 2)
	b.machines[1].onStop = func(context.Context) error { return errors.New("refused by the test") }
	for range 2 {
		_, err := b.agent.faults.Begin(t.Context(), b.faultRequest("both", pauseOf("g1", "g2")))
		if fault.ClassOf(err) != fault.Aborted || !strings.Contains(err.Error(), "has struck only g1") {
			t.Errorf("error %v, want class aborted, and the guest that was struck", err)
		}
	}
	if _, err := b.agent.faults.Begin(t.Context(), b.faultRequest("one", pauseOf("g2"))); err == nil {
		t.Error("a guest that cannot be stopped was paused")
	}
	if listed := b.faults(); len(listed) != 1 || listed[0].GetActive() || b.status(0) != vmm.StatusRunning {
		t.Errorf("faults %v, and g1 is %s; want the one that has struck, ended", listed, b.status(0))
	}
	b.machines[1].onStop = nil
	b.inject("one", pauseOf("g2"))
}

func TestFaults_AreBoundedAndEndWithTheirIncarnation(t *testing.T) {
	const kept = 256
	b := newRig(t, 2)
	b.inject("long", pauseOf("g2"))
	for i := range kept + 10 {
		b.inject(fmt.Sprint(i), &api.Fault{Kind: injection.Reset, Guests: []string{"g1"}})
	}
	listed := b.faults()
	if len(listed) != kept+1 || len(b.faultFiles()) != kept+1 || !listed[0].GetActive() || listed[1].GetId() != "10" {
		t.Fatalf("%d faults in %d files, beginning with %v; want the active one and the newest %d",
			len(listed), len(b.faultFiles()), listed[:2], kept)
	}
	if listed = b.faults("long"); listed[0].GetId() != "long" || listed[0].GetActive() {
		t.Errorf("the oldest fault is %v, want the one that has just been cleared", listed[0])
	}
	if err := b.agent.keeper.Destroy(t.Context(), &api.DestroyGuestsRequest{Fence: b.fence, Cluster: "c"}); err != nil {
		t.Fatal(err)
	}
	if listed, files := b.faults(), b.faultFiles(); len(listed) != 0 || len(files) != 0 {
		t.Errorf("%d faults and %d files are left", len(listed), len(files))
	}
}

func TestFaults_AFailedUndoIsRepeated(t *testing.T) {
	b := newRig(t, 1)
	refusals := 1
	b.machines[0].onContinue = func(context.Context) error {
		if refusals--; refusals >= 0 {
			return errors.New("refused by the test")
		}
		return nil
	}
	f := pauseOf("g1")
	f.ForMs = 1
	b.inject("short", f)
	b.await("the end of the fault", func() bool { return !b.faults()[0].GetActive() })
	if b.status(0) != vmm.StatusRunning {
		t.Errorf("the guest is %s", b.status(0))
	}
}

// Neither kind of cut resumes a guest that a fault holds, whether the fault begins before the round or in it.
func TestCut_LeavesAHeldGuestStopped(t *testing.T) {
	for _, cut := range []api.Cut{api.Cut_CUT_COLOURED, api.Cut_CUT_BARRIER} {
		b := newRig(t, 3)
		b.inject("before", pauseOf("g1"))
		b.inject("until", pauseOf("g3"))
		_, err := b.agent.PrepareRound(t.Context(), &api.PrepareRoundRequest{
			Round: b.round(2), Nodes: []string{"n1"}, PauseBudgetMs: uint64(stepBudget.Milliseconds()), Cut: cut,
		})
		if err != nil {
			t.Fatal(err)
		}
		b.inject("during", pauseOf("g2"))
		b.faults("until")
		if _, err := b.agent.CutRound(t.Context(), &api.CutRoundRequest{Round: b.round(2)}); err != nil {
			t.Fatal(err)
		}
		if _, err := b.persist(2); err != nil {
			t.Fatal(err)
		}
		b.finish(2, true)
		for i, want := range []vmm.Status{vmm.StatusPaused, vmm.StatusPaused, vmm.StatusRunning} {
			if got := b.status(i); got != want {
				t.Errorf("%s: g%d is %s, want %s", cut, i+1, got, want)
			}
		}
		b.faults("before", "during")
		b.allRun()
	}
}

func TestPrepare_DoesNotWaitForTheHooksOfAHeldGuest(t *testing.T) {
	b := newRig(t, 1)
	hooks := &api.GuestHooks{Freeze: true}
	b.cluster.Guests()[0].Spec.Hooks = hooks
	b.inject("a", pauseOf("g1"))
	_, err := b.agent.PrepareRound(t.Context(), &api.PrepareRoundRequest{
		Round: b.round(2), Nodes: []string{"n1"}, PauseBudgetMs: uint64(stepBudget.Milliseconds()),
	})
	const want = "its hooks cannot run during the injected fault a (pause)"
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("error %v, want %q", err, want)
	}
	b.finish(2, false)
	hooks.Optional = true
	if problem := b.checkpoint(3).GetReports()[0].GetHookProblem(); problem != want {
		t.Errorf("with optional hooks, the report says %q, want %q", problem, want)
	}
}
