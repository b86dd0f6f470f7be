package coordinator_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"

	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/history"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

const minuteMs = 60_000

// leave lets a node leave, and returns the clusters of the report.
func (c *client) leave(node string) []*api.DrainedCluster {
	c.rig.t.Helper()
	e, err := follow(c.registry.Leave(c.rig.t.Context(), &api.LeaveRequest{Node: node, WithinMs: minuteMs}))
	if err != nil {
		c.rig.t.Fatal(err)
	}
	return e.GetDrain().GetClusters()
}

// comeBack returns the cordon that remains.
func (c *client) comeBack(node string) string {
	c.rig.t.Helper()
	reply, err := c.registry.Return(c.rig.t.Context(), &api.ReturnRequest{Node: node})
	if err != nil {
		c.rig.t.Fatal(err)
	}
	return reply.GetCordon()
}

// addPartner adds a node that has a tier, but no room for guests.
func (c *client) addPartner(name string) {
	l := c.rig
	l.t.Helper()
	l.addAgent(name)
	l.agents[name].UseTier()
	l.agents[name].Amend(func(n *api.NodeInfo) { n.MemoryFreeBytes = 0 })
	l.await("the partner has a tier, but no room", func() bool {
		all, _ := c.ListNodes(l.t.Context(), &api.ListNodesRequest{})
		return slices.ContainsFunc(all.GetNodes(), func(n *api.NodeInfo) bool {
			return n.GetName() == name && n.GetTier() != nil && n.GetMemoryFreeBytes() == 0
		})
	})
}

// awaitText reads the stream of a call that has returned err, up to an event with a text.
func awaitText(stream grpc.ServerStreamingClient[api.Event], err error, text string) error {
	for e := new(api.Event); err == nil && !strings.Contains(e.GetText(), text); {
		e, err = stream.Recv()
	}
	return err
}

func (c *client) awaitRunning(cluster string) {
	c.rig.t.Helper()
	c.rig.await(cluster+" runs", func() bool { return c.state(cluster) == api.ClusterState_CLUSTER_STATE_RUNNING })
}

func TestDrainWithin_SavesAllClustersAtOnce(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	pinned := append(specOf("db", "a"), "    node: n1\n"...)
	if _, err := c.CreateCluster(t.Context(), &api.CreateClusterRequest{SpecYaml: pinned}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.startCluster("db"); err != nil {
		t.Fatal(err)
	}
	var both sync.WaitGroup
	both.Add(2)
	for range 2 {
		l.agents["n1"].Inject(coordinatortest.Persist, func(_ context.Context, work func() error) error {
			both.Done()
			both.Wait()
			return work()
		})
	}
	e, err := follow(c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1", WithinMs: minuteMs}))
	all := e.GetDrain().GetClusters()
	if err != nil || len(all) != 2 {
		t.Fatalf("%v, %v", all, err)
	}
	if db := all[0]; !db.GetFinal() || db.GetProblem() != "" || !strings.Contains(db.GetWaiting(), "cordoned") {
		t.Errorf("%v; want db to wait", db)
	}
	web := all[1]
	if !web.GetFinal() || web.GetProblem()+web.GetWaiting() != "" || len(l.agents["n2"].Running("web")) != 2 {
		t.Errorf("%v, guests %v; want web on n2", web, l.guests("web"))
	}
	if cordon := c.comeBack("n1"); cordon == "" {
		t.Error("the node has lifted the cordon of an operator's drain")
	}
	if _, err := c.CordonNode(t.Context(), &api.CordonNodeRequest{Name: "n1"}); err != nil {
		t.Fatal(err)
	}
	c.awaitRunning("db")
}

func TestWaiting_EndsWhenThereIsRoomUnderAnotherLeader(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a", "b")
	l.touch("web", "a", 7)
	first := c.leave("n1")
	c.wantState("web", api.ClusterState_CLUSTER_STATE_WAITING, "saved as "+first[0].GetCheckpointId())
	_, err := c.startCluster("web")
	wantFault(t, err, fault.Busy, "is waiting")
	_, err = c.DeleteCluster(t.Context(), &api.DeleteClusterRequest{Name: "web"})
	wantFault(t, err, fault.Busy, "is waiting")
	c.stop()
	c = l.ready(1)
	if again := c.leave("n1"); again[0].GetCheckpointId() != first[0].GetCheckpointId() || !again[0].GetFinal() {
		t.Errorf("a repeated request reports %v, and the first %v", again, first)
	}
	l.agents["n1"].Inject(coordinatortest.Destroy, coordinatortest.Hang()) // it is being switched off
	destroyed := l.agents["n1"].Calls(coordinatortest.Destroy)
	l.addAgent("n2")
	if c.awaitRunning("web"); l.agents["n1"].Calls(coordinatortest.Destroy) > destroyed {
		t.Error("the restart has waited for the node that has left")
	}
	if len(l.agents["n2"].Running("web")) != 2 || l.memory("web", "a")[0] != 7 {
		t.Errorf("guests %v", l.guests("web"))
	}
}

func TestWaiting_IsEndedByAStop(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	c.running("db", "a")
	c.leave("n1")
	if _, err := c.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	if cordon := c.comeBack("n1"); cordon != "" {
		t.Errorf("cordon %q remains", cordon)
	}
	c.awaitRunning("db")
	c.wantState("web", api.ClusterState_CLUSTER_STATE_STOPPED, "")
}

func TestWaiting_GoesBackToNoOlderCheckpoint(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	c.mustCheckpoint("web")
	id := c.leave("n1")[0].GetCheckpointId()
	if _, err := c.DeleteCheckpoint(t.Context(), &api.DeleteCheckpointRequest{Id: id}); err != nil {
		t.Fatal(err)
	}
	c.comeBack("n1")
	l.await("the wait ends", func() bool { return c.state("web") != api.ClusterState_CLUSTER_STATE_WAITING })
	c.wantState("web", api.ClusterState_CLUSTER_STATE_STOPPED, "cannot go on from "+id)
}

func TestLeave_TriesAnOrdinaryCheckpointAfterTheBarrier(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	l.agents["n1"].Inject(coordinatortest.Cut, coordinatortest.Refuse(fault.Deadline, "the pause budget is used up"))
	if got := c.leave("n1")[0]; got.GetWaiting() == "" || got.GetFinal() || got.GetNotFinal() == "" {
		t.Errorf("%v; want it to wait with a checkpoint that is not final", got)
	}
}

func TestLeave_NeedsNoOtherNode(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	c.running("done", "a")
	l.agents["n1"].EndAs("done", "a", "it has powered off", api.GuestEnding_GUEST_ENDING_POWERED_OFF)
	c.awaitEvents(history.GuestPoweredOff, 1)
	l.addAgent("n2")
	c.awaitNodes()
	if _, err := c.CordonNode(t.Context(), &api.CordonNodeRequest{Name: "n2", Cordoned: true}); err != nil {
		t.Fatal(err)
	}
	l.agents["n2"].Inject(coordinatortest.Destroy, coordinatortest.Refuse(fault.Internal, "it is shutting down"))
	all := c.leave("n1")
	if done, web := all[0], all[1]; done.GetProblem() != "" || done.GetLeft() == "" || !web.GetFinal() {
		t.Errorf("%v; want done to be left alone, and a final checkpoint of web", all)
	}
}

func TestLeave_WaitsForTheDrainsOfOtherNodes(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	l.addAgent("head")
	c.awaitNodes()
	release := make(chan struct{})
	ended := l.park("n1", coordinatortest.Persist, release, func() error {
		_, err := follow(c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1", WithinMs: minuteMs}))
		return err
	})
	stream, err := c.registry.Leave(t.Context(), &api.LeaveRequest{Node: "head", WithinMs: minuteMs})
	err = awaitText(stream, err, "waiting for the drain of node n1")
	close(release)
	if _, leaveErr := follow(stream, err); leaveErr != nil || len(l.committed("web")) != 1 {
		t.Errorf("the head has left with %v, and web has checkpoints %v", leaveErr, l.committed("web"))
	}
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

func TestDrainWithin_CallsNoCheckpointFinalThatARollbackHasGoneBackTo(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	if taken, err := c.thenStop(t.Context(), &api.CheckpointRequest{}); err != nil || !taken.GetFinal() {
		t.Fatalf("%v, %v; want a final checkpoint", taken, err)
	}
	if _, err := c.restart(&api.RestartRequest{Cluster: "web"}); err != nil {
		t.Fatal(err)
	}
	l.addAgent("n2")
	c.awaitNodes()
	release := make(chan struct{})
	ended := l.park("n2", coordinatortest.Check, release, func() error {
		_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true, On: map[string]string{"a": "n2"}})
		return err
	})
	stream, err := c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1", WithinMs: minuteMs})
	err = awaitText(stream, err, "cluster web has to wait")
	close(release)
	e, err := follow(stream, err)
	if err != nil {
		t.Fatal(err)
	}
	if web := e.GetDrain().GetClusters()[0]; web.GetFinal() || !strings.Contains(web.GetNotFinal(), "has run since") {
		t.Errorf("%v; want a checkpoint that is not final", web)
	}
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

func TestLeave_KeepsAnOperatorsCordon(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	if _, err := c.CordonNode(t.Context(), &api.CordonNodeRequest{Name: "n1", Cordoned: true, Reason: "fan"}); err != nil {
		t.Fatal(err)
	}
	c.leave("n1")
	if cordon := c.comeBack("n1"); cordon != "fan" {
		t.Errorf("cordon %q", cordon)
	}
}

func TestDrainWithin_WarnsEarlyAndLetsGuestsRunIfTimeIsShort(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a", "b")
	l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Hang())
	stream, err := c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1", WithinMs: 1000})
	if err != nil {
		t.Fatal(err)
	}
	if first, err := stream.Recv(); err != nil || !strings.HasPrefix(first.GetText(), api.WorkAtRisk) {
		t.Errorf("the first event is %v, %v", first, err)
	}
	e, err := follow(stream, nil)
	if all := e.GetDrain().GetClusters(); err != nil || !strings.Contains(all[0].GetProblem(), "time is over") {
		t.Errorf("%v, %v", all, err)
	}
	c.wantGoingOn()
}

func TestDrainWithin_WarnsWhenStoringTurnsOutSlow(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	release := l.agents["n1"].StoreSlowly()
	stream, err := c.DrainNode(t.Context(), &api.DrainNodeRequest{Name: "n1", WithinMs: minuteMs})
	err = awaitText(stream, err, "stores too slowly")
	release()
	if e, err := follow(stream, err); err != nil || !e.GetDrain().GetClusters()[0].GetFinal() {
		t.Errorf("%v, %v; want a warning, and then a final checkpoint", e, err)
	}
}

func TestLeave_UsesTheTiersIfTheRepositoryFails(t *testing.T) {
	l, c := newTieredWeb(t)
	l.touch("web", "a", 7)
	l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Refuse(fault.NoSpace, "the repository is full"))
	arrived, release := make(chan struct{}), make(chan struct{})
	l.agents["n1"].Inject(coordinatortest.Drain, coordinatortest.Park(arrived, release))
	c.cordon("n2")
	c.addPartner("partner")
	stream, err := c.registry.Leave(t.Context(), &api.LeaveRequest{Node: "n1", WithinMs: minuteMs})
	<-arrived
	c.wantState("web", api.ClusterState_CLUSTER_STATE_WAITING, "not durable")
	if rec, err := l.store.Cluster(t.Context(), "web"); err != nil || rec.Tier.Partners["n1"] != "partner" {
		t.Errorf("partners %v, %v; want the node that stays", rec.Tier.Partners, err)
	}
	close(release)
	e, err := follow(stream, err)
	if got := e.GetDrain().GetClusters(); err != nil || !got[0].GetFinal() || got[0].GetNotDurable() {
		t.Fatalf("%v, %v; want a final checkpoint that has drained", got, err)
	}
	c.comeBack("n1")
	if c.awaitRunning("web"); l.memory("web", "a")[0] != 7 {
		t.Error("the cluster has gone on from an older checkpoint")
	}
}

func TestWaiting_OutlastsTheAbsenceOfItsCheckpointsHolder(t *testing.T) {
	l, c := newTieredWeb(t)
	l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Refuse(fault.NoSpace, "the repository is full"))
	arrived := make(chan struct{})
	l.agents["n1"].Inject(coordinatortest.Drain, coordinatortest.Park(arrived, nil))
	l.agents["n2"].Amend(func(n *api.NodeInfo) { n.MemoryFreeBytes = 0 })
	l.heartbeats(c, "n2", 2)
	if _, err := c.registry.Leave(t.Context(), &api.LeaveRequest{Node: "n1", WithinMs: minuteMs}); err != nil {
		t.Fatal(err)
	}
	<-arrived
	l.cut["n1"]() // the fake partner has no copy
	c.awaitEvents(history.NodeLost, 1)
	l.addAgent("n3")
	l.agents["n3"].UseTier()
	c.awaitReason("web", "is gone with the nodes n1")
	c.wantState("web", api.ClusterState_CLUSTER_STATE_WAITING, "may bring the checkpoint back")
}

func TestLeave_PassesOverAClusterWhoseStopHasFailed(t *testing.T) {
	l := newRig(t, "n1")
	c := l.ready(0)
	c.running("web", "a")
	l.agents["n1"].Inject(coordinatortest.Destroy, coordinatortest.Refuse(fault.Internal, "it does not end"))
	if _, err := c.stopCluster("web"); err == nil {
		t.Fatal("a stop succeeds although a node refuses")
	}
	if all := c.leave("n1"); len(all) > 0 {
		t.Errorf("the report lists %v", all)
	}
}

func TestWaiting_OutlastsADamagedCopyWhileTheOtherHolderIsAway(t *testing.T) {
	l := newLeasedRig(t, "n1", "n2")
	l.useTiers()
	c := l.ready(0)
	c.running("web", "a")
	c.mustCheckpoint("web")
	l.agents["n1"].Inject(coordinatortest.Persist, coordinatortest.Refuse(fault.NoSpace, "the repository is full"))
	arrived := make(chan struct{})
	l.agents["n1"].Inject(coordinatortest.Drain, coordinatortest.Park(arrived, nil))
	l.agents["n2"].Amend(func(n *api.NodeInfo) { n.MemoryFreeBytes = 0 })
	l.heartbeats(c, "n2", 2)
	if _, err := c.registry.Leave(t.Context(), &api.LeaveRequest{Node: "n1", WithinMs: minuteMs}); err != nil {
		t.Fatal(err)
	}
	<-arrived
	l.cut["n2"]()
	c.awaitEvents(history.NodeLost, 1)
	for range 100 {
		l.agents["n1"].Inject(coordinatortest.Stage, coordinatortest.Refuse(fault.Corrupt, "wrong hash"))
		l.agents["n1"].Inject(coordinatortest.Drain, coordinatortest.Hang())
	}
	c.comeBack("n1")
	c.awaitReason("web", "wrong hash")
	c.wantState("web", api.ClusterState_CLUSTER_STATE_WAITING, "may bring the checkpoint back")
}

func (c *client) awaitReason(cluster, part string) {
	c.rig.t.Helper()
	c.rig.await(cluster+" says: "+part, func() bool {
		got, _ := c.GetCluster(c.rig.t.Context(), &api.GetClusterRequest{Name: cluster})
		return strings.Contains(got.GetReason(), part)
	})
}

// addBridged adds a node that has the uplink of runOpen.
func (l *rig) addBridged(node string) {
	l.addAgent(node)
	l.agents[node].Amend(func(n *api.NodeInfo) { n.Bridges = []string{"br0"} })
}

// runOpen starts the cluster web, which reaches the outside and is not fenced.
func (c *client) runOpen(guests ...string) {
	c.rig.t.Helper()
	const open = "name: lan\n    uplink: br0\n    outside: allow\n"
	spec := strings.Replace(string(specOf("web", guests...)), "name: lan\n", open, 1)
	_, err := c.CreateCluster(c.rig.t.Context(), &api.CreateClusterRequest{SpecYaml: []byte(spec)})
	if err == nil {
		_, err = c.startCluster("web")
	}
	if err != nil {
		c.rig.t.Fatal(err)
	}
}

func (l *rig) refuseToDestroy(node string) {
	for range 100 {
		l.agents[node].Inject(coordinatortest.Destroy, coordinatortest.Refuse(fault.Internal, "it does not end"))
	}
}

func TestWaiting_StartsNoSecondCopyOfGuestsThatReachTheOutside(t *testing.T) {
	l := newRig(t, "n1", "n2")
	for _, a := range l.agents {
		a.Amend(func(n *api.NodeInfo) { n.Bridges = []string{"br0"} })
	}
	c := l.ready(0)
	c.runOpen("a", "b")
	if _, err := c.CordonNode(t.Context(), &api.CordonNodeRequest{Name: "n2", Cordoned: true}); err != nil {
		t.Fatal(err)
	}
	l.refuseToDestroy("n2")
	c.leave("n1")
	l.refuseToDestroy("n1") // it has confirmed, and is switched off
	l.addBridged("n3")
	l.await("a restart has been tried", func() bool {
		web, _ := c.GetCluster(t.Context(), &api.GetClusterRequest{Name: "web"})
		return strings.Contains(web.GetReason(), "not fenced") || len(l.agents["n3"].Guests("web")) > 0
	})
	if len(l.agents["n3"].Guests("web")) > 0 {
		t.Fatalf("guests exist twice: %v", l.guests("web"))
	}
	c.wantState("web", api.ClusterState_CLUSTER_STATE_WAITING, "if their node is off, run fermata restart web")
	l.agents["n2"].Heal()
	if c.awaitRunning("web"); len(l.agents["n2"].Guests("web")) > 0 {
		t.Errorf("the old guests remain: %v", l.guests("web"))
	}
}

func TestWaiting_PassesOverTheNodeOfAFailedRestartOnlyIfItsGuestsHaveNotRun(t *testing.T) {
	for _, failing := range []coordinatortest.Call{coordinatortest.Create, coordinatortest.Release} {
		t.Run(string(failing), func(t *testing.T) {
			l := newRig(t, "n1", "n2")
			for _, a := range l.agents {
				a.Amend(func(n *api.NodeInfo) { n.Bridges = []string{"br0"} })
			}
			c := l.ready(0)
			cordon := func(on bool) {
				if _, err := c.CordonNode(t.Context(), &api.CordonNodeRequest{Name: "n2", Cordoned: on}); err != nil {
					t.Fatal(err)
				}
			}
			cordon(true)
			c.runOpen("a")
			c.leave("n1")
			arrived, release := make(chan struct{}), make(chan struct{})
			l.agents["n2"].Inject(failing, func(context.Context, func() error) error {
				close(arrived)
				<-release
				return fault.New(fault.Internal, "the node is going down")
			})
			cordon(false)
			<-arrived
			l.refuseToDestroy("n2")
			cordon(true)
			close(release)
			c.awaitReason("web", "going down")
			if c.comeBack("n1"); failing == coordinatortest.Create {
				c.awaitRunning("web")
			} else {
				c.awaitReason("web", "not fenced")
			}
		})
	}
}

func TestWaiting_GetsNoSecondCopyFromTheNextLeader(t *testing.T) {
	l := newLeasedRig(t, "n1", "n2")
	for _, a := range l.agents {
		a.Amend(func(n *api.NodeInfo) { n.Bridges = []string{"br0"} })
	}
	c := l.ready(0)
	cordon := func(on bool) {
		if _, err := c.CordonNode(t.Context(), &api.CordonNodeRequest{Name: "n2", Cordoned: on}); err != nil {
			t.Fatal(err)
		}
	}
	cordon(true)
	c.runOpen("a")
	c.leave("n1")
	l.agents["n2"].Inject(coordinatortest.Release, coordinatortest.HangAfter())
	cordon(false)
	l.await("the guest runs on n2", func() bool { return len(l.agents["n2"].Running("web")) > 0 })
	c.comeBack("n1")
	next := l.standby(1)
	l.cut["n2"]()
	l.election.Depose()
	l.await("the next leader has decided", func() bool {
		web, _ := next.GetCluster(t.Context(), &api.GetClusterRequest{Name: "web"})
		return strings.Contains(web.GetReason(), "not fenced") || len(l.agents["n1"].Guests("web")) > 0
	})
	if len(l.agents["n1"].Guests("web")) > 0 {
		t.Errorf("the guest exists twice: %v", l.guests("web"))
	}
}
