package coordinator_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/history"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// This file has the tests of drains that overlap, and concern the same cluster.

// drain is one in progress.
type drain struct {
	t      *testing.T
	stream grpc.ServerStreamingClient[api.Event]
}

func (c *client) beginDrain(node string, within time.Duration) drain {
	t := c.rig.t
	t.Helper()
	stream, err := c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: node, WithinMs: uint64(within.Milliseconds())})
	if err != nil {
		t.Fatal(err)
	}
	return drain{t, stream}
}

func (d drain) await(text string) drain {
	d.t.Helper()
	if err := awaitText(d.stream, nil, text); err != nil {
		d.t.Fatalf("the drain has not said %q: %v", text, err)
	}
	return d
}

// entry waits for the report, and returns its only cluster.
func (d drain) entry() *api.DrainedCluster {
	d.t.Helper()
	e, err := follow(d.stream, nil)
	all := append(e.GetDrain().GetClusters(), e.GetDrain().GetParts()...)
	if err != nil || len(all) != 1 {
		d.t.Fatalf("%v, %v; want one cluster", e, err)
	}
	return all[0]
}

// whilePersisting begins a drain, and returns when it has made n1 store its part. That ends with err after release.
func (c *client) whilePersisting(node string, within time.Duration, err error) (_ drain, release func()) {
	arrived, released := make(chan struct{}), make(chan struct{})
	c.rig.agents["n1"].Inject(coordinatortest.Persist, func(ctx context.Context, work func() error) error {
		if err != nil {
			work = func() error { return err }
		}
		return coordinatortest.Park(arrived, released)(ctx, work)
	})
	d := c.beginDrain(node, within)
	<-arrived
	return d, func() { close(released) }
}

func (c *client) cordon(node string) {
	c.rig.t.Helper()
	if _, err := c.CordonNode(c.rig.t.Context(), &api.CordonNodeRequest{Name: node, Cordoned: true}); err != nil {
		c.rig.t.Fatal(err)
	}
}

// newTieredWeb has the cluster web on n1 and n2, with tiers and a stable checkpoint.
func newTieredWeb(t *testing.T) (*rig, *client) {
	l := newLeasedRig(t, "n1", "n2")
	l.useTiers()
	c := l.ready(0)
	c.taken("web", 1)
	return l, c
}

// If each drain began with the repository, the time for the tiers would halve with each node of the cluster.
func TestDrains_GoOnWhereAnotherHasFailed(t *testing.T) {
	l, c := newTieredWeb(t)
	c.addPartner("partner")
	first, release := c.whilePersisting("n1", time.Minute, fault.New(fault.NoSpace, "it is full"))
	second := c.beginDrain("n2", time.Minute).await("has to wait")
	release()
	if got := second.entry(); !got.GetFinal() || first.entry().GetProblem() != "" {
		t.Fatalf("%v; want a final checkpoint", got)
	}
	if l.agents["n1"].Calls(coordinatortest.Drain) == 0 {
		t.Error("the checkpoint has gone to the repository that had just failed, and not to the tiers")
	}
}

func TestDrains_GiveUpTheRepositoryForTheFirstDeadline(t *testing.T) {
	_, c := newTieredWeb(t)
	c.addPartner("partner")
	first, _ := c.whilePersisting("n1", time.Hour, nil)
	c.beginDrain("n2", 6*time.Second)
	if got := first.await("the tiers take over").entry(); !got.GetFinal() {
		t.Errorf("%v; want a final checkpoint", got)
	}
}

func TestDrains_KeepTheRepositoryIfTheOnlyPartnerLeavesToo(t *testing.T) {
	l, c := newTieredWeb(t)
	before := l.agents["n1"].Calls(coordinatortest.Persist)
	first, release := c.whilePersisting("n1", time.Hour, nil)
	if got := c.beginDrain("n2", 2*time.Second).entry(); !strings.Contains(got.GetProblem(), "not saved") {
		t.Errorf("%v; want a problem", got)
	}
	release()
	if got, tries := first.entry(), l.agents["n1"].Calls(coordinatortest.Persist)-before; !got.GetFinal() || tries != 1 {
		t.Errorf("%v after %d tries; want the first to succeed", got, tries)
	}
}

// regroup moves the tier of a node to a failure group.
func (c *client) regroup(node, group string) {
	c.rig.agents[node].Amend(func(n *api.NodeInfo) { n.Tier = &api.NodeTier{SizeBytes: 1 << 30, FailureGroup: group} })
	c.rig.heartbeats(c, node, 2)
}

// newWebWithTwoPartners is newTieredWeb with a transient checkpoint, whose second copies are on p1 and p2.
func newWebWithTwoPartners(t *testing.T) (*rig, *client) {
	l, c := newTieredWeb(t)
	c.regroup("n1", "rack")
	c.regroup("n2", "rack")
	c.addPartner("p1")
	c.addPartner("p2")
	c.mustTransient("web")
	return l, c
}

func TestDrains_OfTwoPartnersShareOneTransientCheckpoint(t *testing.T) {
	_, c := newWebWithTwoPartners(t)
	c.addPartner("stays")
	c.cordon("p2")
	first, release := c.whilePersisting("p1", time.Minute, nil)
	second := c.beginDrain("p2", time.Minute).await("is handing on")
	release()
	want, got := first.entry(), second.entry()
	if got.GetCheckpointId() != want.GetCheckpointId() || !got.GetNotDurable() || got.GetProblem() != "" {
		t.Errorf("%v, want %v", got, want)
	}
}

// rescueToTiers begins a drain of n1 whose second try goes to the tiers, and returns while that is being stored.
func (c *client) rescueToTiers() (release func()) {
	c.rig.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Refuse(fault.NoSpace, "the repository is full"))
	_, release = c.whilePersisting("n1", time.Hour, nil)
	return release
}

func TestDrains_OfAPartnerWaitForACopyThatIsOnItsWay(t *testing.T) {
	for name, within := range map[string]time.Duration{"at leisure": 0, "with a deadline": time.Hour} {
		t.Run(name, func(t *testing.T) {
			l, c := newTieredWeb(t)
			c.addPartner("partner")
			c.cordon("n2")
			release := c.rescueToTiers()
			if got := c.beginDrain("partner", time.Second).entry(); !strings.Contains(got.GetProblem(), "a part on the node") {
				t.Errorf("%v; want a problem", got)
			}
			c.awaitEvents(history.Drain+"-failed", 1)
			patient := c.beginDrain("partner", within).await("waiting for a transient checkpoint")
			release()
			if _, err := follow(patient.stream, nil); err != nil || len(l.committed("web")) != 2 {
				t.Errorf("%v; the drain has ended with the stable checkpoints %v", err, l.committed("web"))
			}
		})
	}
}

func TestDrains_FailIfBothCopiesOfAPartAreAboutToLeave(t *testing.T) {
	for name, other := range map[string]string{"n2": "n1", "n1": "partner"} {
		t.Run(name, func(t *testing.T) {
			l, c := newTieredWeb(t)
			if other == "partner" {
				c.addPartner(other)
				c.cordon("n2")
			}
			l.agents["n1"].Inject(coordinatortest.Drain, coordinatortest.Hang())
			release := c.rescueToTiers()
			c.cordon(other)
			second := c.beginDrain(name, 8*time.Second).await("has to wait")
			release()
			if got := second.entry(); !strings.Contains(got.GetProblem(), "only on this node and on "+other) {
				t.Errorf("%v; want a problem", got)
			}
		})
	}
}

func TestDrains_OfAPartnerKeepItsCopyIfTheNextCheckpointHangs(t *testing.T) {
	l, c := newWebWithTwoPartners(t)
	l.park("n1", coordinatortest.Persist, nil, func() error {
		_, err := follow(c.TakeCheckpoint(t.Context(), &api.CheckpointRequest{Cluster: "web", Transient: true}))
		return err
	})
	if got := c.beginDrain("p1", 6*time.Second).entry(); got.GetProblem() == "" || len(l.committed("web")) != 2 {
		t.Errorf("%v, stable checkpoints %v; want a problem, and the copy to be durable", got, l.committed("web"))
	}
}

func TestDrains_OfAPartnerDoNotHandOnToMembersThatLeave(t *testing.T) {
	l, c := newWebWithTwoPartners(t)
	c.regroup("n2", "another rack")
	for _, node := range []string{"n1", "n2", "p2"} {
		c.cordon(node)
	}
	if got := c.beginDrain("p1", time.Minute).entry(); got.GetProblem() != "" || len(l.committed("web")) != 2 {
		t.Errorf("%v, stable checkpoints %v; want the copy to be durable", got, l.committed("web"))
	}
}

func TestDrains_EachSaveAClusterWithAnAdoptedGuest(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	const file = `name: web
guests:
  - {name: a, node: n1, memory: 16MiB, kernel: /boot/vmlinuz}
  - {name: b, node: n2, memory: 16MiB, kernel: /boot/vmlinuz}
  - {name: c, node: n1, adopt: /run/c.qmp}
`
	if _, err := c.CreateCluster(t.Context(), &api.CreateClusterRequest{SpecYaml: []byte(file)}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.startCluster("web"); err != nil {
		t.Fatal(err)
	}
	first, release := c.whilePersisting("n1", time.Minute, nil)
	second := c.beginDrain("n2", time.Minute).await("has to wait")
	release()
	for _, got := range []*api.DrainedCluster{first.entry(), second.entry()} {
		if got.GetCheckpointId() == "" || !strings.Contains(got.GetProblem(), "it was saved, but runs on") {
			t.Errorf("%v; want a checkpoint", got)
		}
	}
}
