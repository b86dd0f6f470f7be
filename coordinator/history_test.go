package coordinator_test

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/coordinator"
	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/history"
	"fermata/coordinator/keeper"
	"fermata/coordinator/site"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// events returns the entries of the history that have a kind, or all if kind is empty.
func (c *client) events(kind string) (found []*api.HistoryEntry) {
	c.rig.t.Helper()
	stream, err := c.ReadHistory(c.rig.t.Context(), &api.ReadHistoryRequest{})
	for err == nil {
		var reply *api.ReadHistoryReply
		reply, err = stream.Recv()
		found = append(found, reply.GetEntries()...)
	}
	if !errors.Is(err, io.EOF) {
		c.rig.t.Fatal(err)
	}
	return slices.DeleteFunc(found, func(e *api.HistoryEntry) bool { return kind != "" && e.GetKind() != kind })
}

// awaitEvents waits until the history has at least n entries of a kind, and returns them.
func (c *client) awaitEvents(kind string, n int) (found []*api.HistoryEntry) {
	c.rig.t.Helper()
	c.rig.await("an event "+kind, func() bool {
		found = c.events(kind)
		return len(found) >= n
	})
	return found
}

func TestHistory_OutlivesItsLeader(t *testing.T) {
	l := newLeasedRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	c.mustCheckpoint("web")
	l.end("a", panicked)
	c.awaitEvents(history.GuestPanicked, 1)
	_, _ = c.checkpoint("web")
	_, _ = c.checkpoint("nothing")
	c.stop()
	c = l.ready(1)
	l.heartbeats(c, "n1", 1)
	var kinds []string
	for i, e := range c.events("") {
		if kinds = append(kinds, e.GetKind()); e.GetNumber() != uint64(i+1) || !slices.Contains(history.Kinds(), e.GetKind()) {
			t.Errorf("entry %d: %v", i+1, e)
		}
	}
	want := "leader-elected create-done start-done checkpoint-done guest-panicked checkpoint-failed leader-elected"
	if got := strings.Join(kinds, " "); got != want {
		t.Errorf("history: %s, want %s", got, want)
	}
	if op := c.events("checkpoint-failed")[0].GetOperation(); op.GetErrorClass() != "invalid" || !strings.Contains(op.GetText(), "has ended") || op.GetBy() == "" {
		t.Errorf("the checkpoint that has failed: %v", op)
	}
}

func TestHistory_CanBeFollowed(t *testing.T) {
	c := newRig(t, "n1").ready(0)
	c.running("web", "a")
	stream, err := c.ReadHistory(t.Context(), &api.ReadHistoryRequest{Cluster: "web", Last: 1, Follow: true})
	if err != nil {
		t.Fatal(err)
	}
	next := func(want string) {
		t.Helper()
		var got []*api.HistoryEntry
		for len(got) == 0 {
			reply, err := stream.Recv()
			if err != nil {
				t.Fatal(err)
			}
			got = reply.GetEntries()
		}
		if len(got) != 1 || got[0].GetKind() != want {
			t.Errorf("next: %v, want %s", got, want)
		}
	}
	next("start-done")
	c.create("other", "a")
	c.mustCheckpoint("web")
	next("checkpoint-done")
	_, err = c.ListOperations(t.Context(), &api.ListOperationsRequest{Cluster: "wbe"})
	wantFault(t, err, fault.NotFound, "wbe")
}

func TestOperations_WithoutACaller(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.create("web", "a")
	_, err := c.BeginCheckpoint(t.Context(), &api.CheckpointRequest{Cluster: "web"})
	wantFault(t, err, fault.Invalid, "is stopped")
	if _, err := c.startCluster("web"); err != nil {
		t.Fatal(err)
	}
	begin := func(release <-chan struct{}) string {
		t.Helper()
		arrived := make(chan struct{})
		l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Park(arrived, release))
		op, err := c.BeginCheckpoint(t.Context(), &api.CheckpointRequest{Cluster: "web"})
		if err != nil || op.GetState() != api.OperationState_OPERATION_STATE_RUNNING {
			t.Fatalf("%v, %v; want a running operation", op, err)
		}
		<-arrived
		return op.GetId()
	}
	id := begin(nil)
	list, err := c.ListOperations(t.Context(), &api.ListOperationsRequest{Cluster: "web", Last: 1})
	if all := list.GetOperations(); err != nil || len(all) != 2 || all[0].GetKind() != "start" || all[1].GetId() != id {
		t.Errorf("%v, %v; want the start and the checkpoint", list, err)
	}
	if op, err := c.CancelOperation(t.Context(), &api.CancelOperationRequest{Id: id}); op.GetState() != api.OperationState_OPERATION_STATE_CANCELLED {
		t.Errorf("after cancelling it: %v, %v", op, err)
	}
	release := make(chan struct{})
	id = begin(release)
	close(release)
	op, err := c.GetOperation(t.Context(), &api.GetOperationRequest{Id: id, Wait: true})
	if op.GetState() != api.OperationState_OPERATION_STATE_DONE || op.GetCheckpointId() == "" || len(l.committed("web")) != 1 {
		t.Errorf("after waiting for it: %v, %v; checkpoints %v", op, err, l.committed("web"))
	}
}

// A command that hangs delays neither operations nor other commands.
func TestHooks_GetTheirEvents(t *testing.T) {
	l := newRig(t, "n1")
	out := filepath.Join(t.TempDir(), "out")
	l.change = func(cfg *coordinator.Config) {
		cfg.OnEvent = []history.Hook{
			{Kinds: history.Kinds(), Command: site.Command{Args: []string{"/bin/sleep", "1000"}, Timeout: time.Hour}},
			{Kinds: []string{"checkpoint-done"}, Command: site.Command{Args: []string{"/bin/sh", "-c", `cat >"$0.new" && mv "$0.new" "$0"`, out}}},
		}
	}
	c := l.ready(0)
	c.running("web", "a")
	taken := c.mustCheckpoint("web")
	var doc history.EntryDocument
	l.await("the command has run", func() bool {
		text, err := os.ReadFile(out)
		return err == nil && json.Unmarshal(text, &doc) == nil
	})
	if doc.Kind != "checkpoint-done" || doc.Cluster != "web" || doc.Operation.CheckpointID != taken.GetId() {
		t.Errorf("it got %+v", doc)
	}
}

func TestScrub_FindsDamageInItsTurn(t *testing.T) {
	l, clock := newTimedRig(t, "n1")
	l.change = func(cfg *coordinator.Config) { cfg.Verify = keeper.Verification{Every: time.Hour, Parts: 2} }
	c := l.ready(0)
	c.awaitEvents("scrub-done", 1)
	c.running("web", "a")
	c.mustCheckpoint("web")
	c.stop()
	packs, _ := filepath.Glob(filepath.Join(l.repoDir(), "packs", "??", "*"))
	for _, pack := range packs {
		if err := os.Remove(pack); err != nil {
			t.Fatal(err)
		}
	}
	c = l.ready(1) // which does not repeat the work of this period
	clock.Advance(time.Hour)
	done := c.awaitEvents("scrub-done", 2)
	if damage := c.events(history.Damage); len(done) != 2 || done[0].GetText()[:6] == done[1].GetText()[:6] || len(damage) != 1 || damage[0].GetCluster() != "web" {
		t.Errorf("verifications %v, damage %v; want both parts, and damage in web", done, damage)
	}
}

func TestCheckpoint_IsNotBegunWithoutTime(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	by := func(left time.Duration) (*api.Checkpoint, error) {
		e, err := follow(c.TakeCheckpoint(t.Context(), &api.CheckpointRequest{Cluster: "web", FinishByUnixNs: time.Now().Add(left).UnixNano()}))
		return e.GetCheckpoint(), err
	}
	_, err := by(time.Second) // less than it presumes without a measurement
	wantFault(t, err, fault.Deadline, "not begun")
	if n := l.agents["n1"].Calls(coordinatortest.Prepare); n != 0 {
		t.Errorf("%d rounds were begun", n)
	}
	first, err := by(time.Hour)
	if err != nil || first.GetEstimateUs() == 0 {
		t.Fatalf("%v, %v; want a checkpoint with an estimate", first, err)
	}
	second := c.mustCheckpoint("web")
	shown, err := c.GetCheckpoint(t.Context(), &api.GetCheckpointRequest{Id: second.GetId()})
	if got := shown.GetEstimateUs(); err != nil || got < first.GetDurableUs() || got == first.GetEstimateUs() {
		t.Errorf("the next estimate is %d µs (%v), want what the first checkpoint took, %d µs", got, err, first.GetDurableUs())
	}
}
