//go:build failpoints

package coordinator_test

import (
	"strings"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
)

// failpointCommands are the commands during which a leader is lost.
var failpointCommands = map[string]func(*client) error{
	"start": func(c *client) error { _, err := c.startCluster("web"); return err },
	"stop":  func(c *client) error { _, err := c.stopCluster("web"); return err },
	"restart": func(c *client) error {
		_, err := c.restart(&api.RestartRequest{Cluster: "web"})
		return err
	},
	"rollback": func(c *client) error {
		_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
		return err
	},
	"checkpoint": func(c *client) error { _, err := c.checkpoint("web"); return err },
	"aborted checkpoint": func(c *client) error {
		c.rig.agents["n2"].Inject(coordinatortest.Persist, coordinatortest.Refuse(fault.NoSpace, "full"))
		_, err := c.checkpoint("web")
		return err
	},
}

// commandsAt returns the commands that reach a failpoint.
func commandsAt(p failpoint.Point) []string {
	raise := []string{"start", "restart", "rollback"}
	switch p {
	case failpoint.CoordinatorBeforeStore, failpoint.CoordinatorAfterStore, failpoint.CoordinatorAfterPrepare,
		failpoint.CoordinatorAfterCut, failpoint.CoordinatorAfterPersist, failpoint.CoordinatorBeforeCommit,
		failpoint.CoordinatorAfterCommit, failpoint.CoordinatorAfterFinish:
		return []string{"checkpoint"}
	case failpoint.CoordinatorBeforeAbort, failpoint.CoordinatorAfterAbort:
		return []string{"aborted checkpoint"}
	case failpoint.CoordinatorAfterElection:
		return nil // see TestFailpoints_Election
	case failpoint.CoordinatorAfterRecord, failpoint.CoordinatorAfterDestroy, failpoint.CoordinatorBeforeEnd:
		return append(raise, "stop")
	default:
		return raise
	}
}

// TestFailpoints_LeaderIsLost loses the leader at each failpoint of each command that
// reaches it. The successor must leave the cluster either running with all its guests or,
// if the operator asked for that, stopped. The state shown must be correct, and the next
// command must work.
func TestFailpoints_LeaderIsLost(t *testing.T) {
	for _, p := range failpoint.Points() {
		if !strings.HasPrefix(string(p), "coordinator/") || p.NeedsTier() {
			continue
		}
		for _, command := range commandsAt(p) {
			t.Run(strings.TrimPrefix(string(p), "coordinator/")+"/"+command, func(t *testing.T) {
				l := newLoneRig(t, "n1", "n2")
				first := l.ready(0)
				first.running("web", "a", "b")
				before := first.mustCheckpoint("web")
				if command == "start" || command == "restart" {
					if _, err := first.stopCluster("web"); err != nil {
						t.Fatal(err)
					}
				}
				second := l.standby(1)
				reached := failpoint.Reached(p)
				disarm, err := failpoint.Arm(p, "hang@1")
				if err != nil {
					t.Fatal(err)
				}
				ended := make(chan error, 1)
				go func() { ended <- failpointCommands[command](first) }()
				l.await("the point is reached", func() bool { return failpoint.Reached(p) > reached })
				l.election.Depose()
				<-ended
				disarm()
				l.settled()
				l.nothingAside()
				got, err := second.GetCluster(t.Context(), &api.GetClusterRequest{Name: "web"})
				if err != nil {
					t.Fatal(err)
				}
				running := l.runningGuests("web")
				switch {
				case got.GetState() == up && running == 2:
				case got.GetState() == stopped && running == 0 && (command == "stop" || p == failpoint.CoordinatorAfterCheck && command != "rollback"):
				default:
					t.Errorf("the cluster is shown as %v (%s), but %d of 2 guests run", got.GetState(), got.GetReason(), running)
				}
				if p == failpoint.CoordinatorAfterCommit && len(l.committed("web")) != 2 {
					t.Errorf("the committed checkpoint is missing: %v", l.committed("web"))
				}
				if got := l.committed("web"); len(got) == 0 || got[0] != before.GetEpoch() {
					t.Errorf("the earlier checkpoint is missing: %v", got)
				}
				if _, err := second.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
					t.Errorf("the next command: %v", err)
				}
				second.mustCheckpoint("web")
			})
		}
	}
}

// TestFailpoints_Election loses a leader that has not recovered anything yet.
func TestFailpoints_Election(t *testing.T) {
	l := newLoneRig(t, "n1")
	first := l.ready(0)
	first.running("web", "a")
	p := failpoint.CoordinatorAfterElection
	reached := failpoint.Reached(p)
	disarm, err := failpoint.Arm(p, "hang@1")
	if err != nil {
		t.Fatal(err)
	}
	l.standby(1)
	l.election.Depose()
	l.await("the second one is elected", func() bool { return failpoint.Reached(p) > reached })
	l.await("the first one is next in the line", func() bool { return l.election.Stands(l.address(0)) })
	l.election.Depose()
	disarm()
	l.await("a leader serves", func() bool {
		_, err := first.checkpoint("web")
		return err == nil
	})
}

// TestFailpoints_ErrorInARound injects an error at each failpoint of a round. The guests
// must keep running, and the next round must commit.
func TestFailpoints_ErrorInARound(t *testing.T) {
	for _, p := range failpoint.Points() {
		if !strings.HasPrefix(string(p), "coordinator/") || p.NeedsTier() {
			continue
		}
		for _, command := range commandsAt(p) {
			if !strings.Contains(command, "checkpoint") {
				continue
			}
			t.Run(strings.TrimPrefix(string(p), "coordinator/"), func(t *testing.T) {
				l := newLoneRig(t, "n1", "n2")
				c := l.ready(0)
				c.running("web", "a", "b")
				disarm, err := failpoint.Arm(p, "error@1")
				if err != nil {
					t.Fatal(err)
				}
				defer disarm()
				err = failpointCommands[command](c)
				t.Logf("%s: %v", p, err)
				if n := len(l.committed("web")); (err == nil) != (n == 1) {
					t.Errorf("the caller got %v, but there are %d checkpoints", err, n)
				}
				if n := l.runningGuests("web"); n != 2 {
					t.Errorf("%d guests run, want 2", n)
				}
				c.mustCheckpoint("web")
			})
		}
	}
}
