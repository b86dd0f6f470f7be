package coordinator_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/coordinator"
	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/history"
	"fermata/coordinator/site"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fencing"
)

// shortLease lets tests lose nodes. It is long enough for a busy machine.
const shortLease = 3 * time.Second

func newLeasedRig(t *testing.T, nodes ...string) *rig {
	l := newRig(t, nodes...)
	l.leaseTTL = shortLease
	return l
}

// governed creates and starts the cluster web with the guests a and b. more continues its specification.
func (c *client) governed(more string) {
	c.rig.t.Helper()
	if _, err := c.CreateCluster(c.rig.t.Context(), &api.CreateClusterRequest{SpecYaml: append(specOf("web", "a", "b"), more...)}); err != nil {
		c.rig.t.Fatal(err)
	}
	if _, err := c.startCluster("web"); err != nil {
		c.rig.t.Fatal(err)
	}
}

func (c *client) recovery() *api.RecoveryStatus {
	got, _ := c.GetCluster(c.rig.t.Context(), &api.GetClusterRequest{Name: "web"})
	return got.GetRecovery()
}

func (c *client) awaitPhase(phase, reason string) {
	c.rig.t.Helper()
	c.rig.await("the recovery is "+phase+": "+reason, func() bool {
		r := c.recovery()
		return r.GetPhase() == phase && strings.Contains(r.GetReason(), reason)
	})
}

// end makes a guest of web end by itself.
func (l *rig) end(guest string, how api.GuestEnding) {
	a, _ := l.find("web", guest)
	a.EndAs("web", guest, "it has ended", how)
}

const (
	panicked   = api.GuestEnding_GUEST_ENDING_PANICKED
	poweredOff = api.GuestEnding_GUEST_ENDING_POWERED_OFF
)

func TestRecovery_OfALostNode(t *testing.T) {
	l := newLeasedRig(t, "n1", "n2")
	c := l.ready(0)
	c.governed("policies: {recovery: {mode: auto}}")
	if policy, _ := l.agents["n2"].Fencing("web"); policy != api.Fencing_FENCING_ISOLATE {
		t.Errorf("the guests were created with %s", policy)
	}
	l.touch("web", "b", 7)
	taken := c.mustCheckpoint("web")
	l.touch("web", "b", 8)
	l.cut["n2"]()
	done := c.awaitEvents("recovery-done", 1)[0].GetOperation()
	if done.GetCheckpointId() != taken.GetId() || done.GetBy() != history.Automatic || !strings.Contains(done.GetText(), "of work are lost") {
		t.Errorf("recovery: %v", done)
	}
	if got := l.agents["n1"].Memory("web", "b"); len(got) == 0 || got[0] != 7 || len(l.agents["n1"].Running("web")) != 2 {
		t.Errorf("n1 runs %v, want both guests as they were at the checkpoint", l.agents["n1"].Running("web"))
	}
	if r := c.recovery(); r.GetPhase() != "" || r.GetAttempts() != 1 || len(c.events(history.NodeLost)) != 1 {
		t.Errorf("afterwards: %v, and the events %v", r, c.events(history.NodeLost))
	}
}

// A recovery without room waits for a node, however long that takes.
func TestRecovery_WaitsForRoom(t *testing.T) {
	l := newLeasedRig(t, "n1", "n2")
	c := l.ready(0)
	c.governed("placement: {anti_affinity: required}\npolicies: {recovery: {mode: auto, attempts: 1, back_off: 100ms}}")
	c.mustCheckpoint("web")
	l.cut["n2"]()
	c.awaitPhase("pending", "a node of its own")
	checks := l.agents["n1"].Calls(coordinatortest.Describe)
	l.await("further tries", func() bool { return l.agents["n1"].Calls(coordinatortest.Describe) > checks+3 })
	if len(l.agents["n1"].Running("web")) != 1 || len(c.events("recovery-failed")) != 1 {
		t.Errorf("n1 runs %v, and the history has %v; want one guest and one failure", l.agents["n1"].Running("web"), c.events("recovery-failed"))
	}
	c.awaitEvents(history.RecoveryNeeded, 1)
	l.addAgent("n3")
	c.awaitEvents("recovery-done", 1)
}

// The attempts are counted across leaders.
func TestRecovery_EndsACrashLoop(t *testing.T) {
	l := newLeasedRig(t, "n1")
	c := l.ready(0)
	next := l.standby(1)
	c.governed("policies: {recovery: {mode: auto, attempts: 2, back_off: 100ms}}")
	c.mustCheckpoint("web")
	l.end("a", panicked)
	c.awaitEvents("recovery-done", 1)
	l.election.Depose()
	c = next
	c.awaitNodes()
	l.end("b", panicked)
	c.awaitEvents("recovery-done", 2)
	l.end("a", panicked)
	c.awaitPhase("abandoned", "crash loop")
	c.awaitEvents(history.CrashLoop, 1)
	if n := len(c.events(history.GuestPanicked)); n != 3 || l.runningGuests("web") != 1 {
		t.Errorf("%d panics, %d guests run; want 3, and the guest that is left", n, l.runningGuests("web"))
	}
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
		t.Fatal(err)
	}
	if r := c.recovery(); r.GetPhase() != "" || r.GetAttempts() != 0 {
		t.Errorf("after an operator's rollback: %v", r)
	}
}

// A restart that fails after it has ended the guests leaves the cluster down. That is not what was desired.
func TestRecovery_OfAFailedAttempt(t *testing.T) {
	l := newLeasedRig(t, "n1")
	c := l.ready(0)
	c.governed("policies: {recovery: {mode: auto, back_off: 100ms}}")
	c.mustCheckpoint("web")
	l.agents["n1"].Inject(coordinatortest.Create, coordinatortest.Refuse(fault.NoSpace, "no room for an overlay"))
	l.end("a", panicked)
	c.awaitEvents("recovery-done", 1)
	if r := c.recovery(); r.GetAttempts() != 2 || l.runningGuests("web") != 2 {
		t.Errorf("%v, %d guests run; want 2 attempts and both guests", r, l.runningGuests("web"))
	}
	if _, err := c.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	l.heartbeats(c, "n1", 2)
	if l.runningGuests("web") != 0 {
		t.Error("a cluster was recovered that an operator has stopped")
	}
}

func TestRecovery_OnlyWhatThePolicySays(t *testing.T) {
	for name, tc := range map[string]struct {
		policy string
		how    api.GuestEnding
		phase  string
	}{
		"power-off":     {"{mode: auto}", poweredOff, ""},
		"another cause": {"{mode: auto, on: [node-lost, guest-exited]}", panicked, "ignored"},
		"ask":           {"{mode: ask}", panicked, "asked"},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLeasedRig(t, "n1")
			c := l.ready(0)
			c.governed("policies: {recovery: " + tc.policy + "}")
			c.mustCheckpoint("web")
			l.end("a", tc.how)
			l.heartbeats(c, "n1", 3)
			c.awaitPhase(tc.phase, "")
			if asked := len(c.events(history.RecoveryNeeded)) == 1; asked != (tc.phase == "asked") || l.runningGuests("web") != 1 {
				t.Fatalf("asked: %t; %d guests run, want 1", asked, l.runningGuests("web"))
			}
			if tc.phase != "" { // a new policy applies to the failure
				if _, err := c.SetRecovery(t.Context(), &api.SetRecoveryRequest{Cluster: "web", Policy: &api.RecoveryPolicy{Mode: "auto"}}); err != nil {
					t.Fatal(err)
				}
				c.awaitEvents("recovery-done", 1)
				if got := c.recovery(); got.GetPolicy().GetMode() != "auto" || got.GetFencing() != api.Fencing_FENCING_ISOLATE {
					t.Errorf("the checkpoint has brought its own policy back: %v", got)
				}
			}
		})
	}
}

// A recovery undoes neither an operator's rollback nor a fresh start.
func TestRecovery_ContinuesThePresentRun(t *testing.T) {
	l := newLeasedRig(t, "n1")
	c := l.ready(0)
	c.governed("policies: {recovery: {mode: auto}}")
	older := c.mustCheckpoint("web")
	c.mustCheckpoint("web")
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", From: older.GetId(), Rollback: true}); err != nil {
		t.Fatal(err)
	}
	l.end("a", panicked)
	if got := c.awaitEvents("recovery-done", 1)[0].GetOperation().GetCheckpointId(); got != older.GetId() {
		t.Errorf("recovered from %s, want %s", got, older.GetId())
	}
	if _, err := c.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	if _, err := c.startCluster("web"); err != nil {
		t.Fatal(err)
	}
	l.end("a", panicked)
	c.awaitPhase("abandoned", "no checkpoint of its present run")
	c.awaitEvents(history.RecoveryAbandoned, 1)
}

// The leader dies while the nodes create the guests of a recovery.
func TestRecovery_IsCompletedByTheNextLeader(t *testing.T) {
	l := newLeasedRig(t, "n1")
	first := l.ready(0)
	c := l.standby(1)
	first.governed("policies: {recovery: {mode: auto}}")
	first.mustCheckpoint("web")
	arrived := make(chan struct{})
	l.agents["n1"].Inject(coordinatortest.Create, coordinatortest.Park(arrived, nil))
	l.end("a", panicked)
	<-arrived
	l.election.Depose()
	c.awaitNodes()
	c.awaitEvents("recovery-done", 1)
	if r := c.recovery(); r.GetAttempts() != 1 || r.GetPhase() != "" || l.runningGuests("web") != 2 {
		t.Errorf("%v, %d guests run; want one attempt and both guests", r, l.runningGuests("web"))
	}
}

// A node registers, but answers no call. So it holds its lease when an operator rolls its cluster back.
func TestFence_OutwaitsALeaseThatItWithholds(t *testing.T) {
	l := newLeasedRig(t, "n1", "n2")
	l.timeouts = coordinator.Timeouts{Status: quick().Status}
	c := l.ready(0)
	c.governed("policies: {fence: isolate}")
	for len(l.agents["n1"].Running("web")) != 1 { // on a busy machine, a node may miss the short timeout
		if _, err := c.stopCluster("web"); err != nil {
			t.Fatal(err)
		}
		if _, err := c.startCluster("web"); err != nil {
			t.Fatal(err)
		}
	}
	c.mustCheckpoint("web")
	l.agents["n2"].Inject(coordinatortest.Describe, coordinatortest.Hang())
	var destroyed time.Time
	l.agents["n1"].Inject(coordinatortest.Destroy, func(_ context.Context, work func() error) error {
		destroyed = time.Now()
		return work()
	})
	release := make(chan struct{})
	ended := l.park("n1", coordinatortest.Create, release, func() error {
		_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
		return err
	})
	waited := time.Since(destroyed)
	l.await("n2 gets no lease for its guest", func() bool {
		_, withheld := l.agents["n2"].Fencing("web")
		return withheld
	})
	close(release)
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
	// The node had registered at most a third of its lease before, unless the machine was busy.
	if waited < fencing.Isolate.Wait(shortLease)/3 {
		t.Errorf("new guests were created %s after the old ones were replaced", waited)
	}
}

func TestFence_CommandMustSucceed(t *testing.T) {
	l := newLeasedRig(t, "n1", "n2")
	calls := filepath.Join(t.TempDir(), "calls")
	l.change = func(cfg *coordinator.Config) {
		cfg.FenceCommand = site.Command{Args: []string{"/bin/sh", "-c", `echo "$1" >>"$0"; test -e "$0.works" || { echo no answer; exit 1; }`, calls}}
	}
	c := l.ready(0)
	c.governed("policies: {fence: end}")
	c.mustCheckpoint("web")
	l.cut["n2"]()
	c.awaitEvents(history.NodeLost, 1)
	_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
	wantFault(t, err, fault.Aborted, "fence node n2", "no answer")
	if len(l.agents["n1"].Running("web")) != 1 {
		t.Errorf("n1 runs %v, want its guest untouched", l.agents["n1"].Running("web"))
	}
	if err := os.WriteFile(calls+".works", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(calls); !slices.Equal(strings.Fields(string(got)), []string{"n2", "n2"}) || len(c.events(history.Fenced)) != 1 {
		t.Errorf("the command ran for %q (%v), events %v; want n2 twice, and one event", got, err, c.events(history.Fenced))
	}
}
