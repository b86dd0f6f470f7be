package coordinator_test

import (
	"context"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"fermata/coordinator"
	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/internal/nodestate"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// witness asks a leader in each way in which an operator can.
type witness struct {
	*client
	metrics *prometheus.Registry
	store   *fenceKeeper
	cluster string // the only one
}

// fenceKeeper is a store that lets a test write like its leader.
type fenceKeeper struct {
	store.Store
	fence atomic.Pointer[store.Fence]
}

func (k *fenceKeeper) PutEntry(ctx context.Context, f store.Fence, e *api.HistoryEntry, routine bool) error {
	k.fence.Store(&f)
	return k.Store.PutEntry(ctx, f, e, routine)
}

// edit changes the record of the cluster behind the back of the leader.
func (w witness) edit(change func(*store.Cluster)) {
	w.rig.t.Helper()
	err := w.store.UpdateCluster(w.rig.t.Context(), *w.store.fence.Load(), w.cluster, func(c *store.Cluster) error {
		change(c)
		return nil
	})
	if err != nil {
		w.rig.t.Fatal(err)
	}
}

func newWitness(l *rig) witness {
	metrics := prometheus.NewRegistry()
	l.leaseTTL = 3 * time.Second // so that agents register every second
	l.change = func(cfg *coordinator.Config) { cfg.Metrics = metrics }
	state := &fenceKeeper{Store: l.state}
	l.state = state
	w := witness{l.ready(0), metrics, state, "web"}
	l.await("the leader writes", func() bool { return state.fence.Load() != nil })
	return w
}

// gauge is 0 for a series that does not exist.
func (w witness) gauge(name string, labels ...string) float64 {
	if v := metric(w.metrics, "fermata_"+name, labels...); !math.IsNaN(v) {
		return v
	}
	return 0
}

func (w witness) page(name string) string {
	reply, _ := w.Browse(w.rig.t.Context(), &api.BrowseRequest{Page: name}) // it shows nothing then
	return tags.ReplaceAllString(string(reply.GetBody()), " ")
}

// agree waits until all the answers are as wanted. It reports those that are not.
func (w witness) agree(about string, answers func() map[string]bool) {
	w.rig.t.Helper()
	var last string
	w.rig.await("agreement that "+about, func() bool {
		all := answers()
		if text := fmt.Sprint(all); text != last {
			w.rig.t.Logf("%s: %s", about, text)
			last = text
		}
		return !strings.Contains(last, "false")
	})
}

// wantCluster concerns the only cluster. alarms names the gauges that must make alerts fire, with spaces between them.
func (w witness) wantCluster(state, alarms string, atRisk bool) {
	w.rig.t.Helper()
	label := w.cluster
	if store.IsJobCluster(label) {
		label = "(jobs)"
	}
	raises := func(alarm string) bool { return slices.Contains(strings.Fields(alarms), alarm) }
	w.agree("the cluster is "+state+" with the alarms "+alarms, func() map[string]bool {
		page := w.page("")
		shown, _ := w.GetCluster(w.rig.t.Context(), &api.GetClusterRequest{Name: w.cluster}) // it has no state then
		why := shown.GetTier().GetUnprotected()
		risk := !math.IsNaN(metric(w.metrics, "fermata_cluster_work_at_risk_seconds", label))
		all := map[string]bool{
			"command":             status.Word(shown.GetState()) == state,
			"command, protection": (why != "" && why != status.AwaitsBase) == raises("unprotected"),
			"command, drain":      (shown.GetTier().GetDrainProblem() != "") == raises("drain_failed"),
			"page":                strings.Contains(page, " "+w.cluster+" "+state+" "),
			"page, at risk":       !strings.Contains(page, "Most work at risk none") == atRisk,
			"summary":             strings.Contains(page, "Clusters 1 no problems") == (alarms == ""),
			"metric":              w.gauge("clusters", state) == 1 && w.gauge("clusters") == 1,
			"at risk":             risk == atRisk,
		}
		for _, alarm := range []string{"failed", "degraded", "unprotected", "drain_failed"} {
			all[alarm] = (w.gauge("cluster_"+alarm, label) > 0) == raises(alarm)
		}
		return all
	})
}

func TestState_OfAClusterIsTheSameEverywhere(t *testing.T) {
	l := newRig(t, "n1", "n2")
	w := newWitness(l)
	each := func(do func(a *coordinatortest.Agent, guest string)) {
		for _, a := range l.agents {
			do(a, a.Guests("web")[0])
		}
	}
	rollBack := func() error {
		_, err := w.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
		return err
	}
	during := func(call coordinatortest.Call, do func() error, check func()) {
		release := make(chan struct{})
		ended := l.park("n1", call, release, do)
		check()
		if close(release); <-ended != nil {
			t.Fatalf("the operation at %v has failed", call)
		}
	}
	w.create("web", "a", "b")
	w.wantCluster("stopped", "", false)
	during(coordinatortest.Create, func() error {
		_, err := w.startCluster("web")
		return err
	}, func() { w.wantCluster("starting", "", false) })
	w.wantCluster("running", "", true)
	w.mustCheckpoint("web")
	if _, err := w.CordonNode(t.Context(), &api.CordonNodeRequest{Name: "n2", Cordoned: true}); err != nil {
		t.Fatal(err)
	}
	w.leave("n1")
	w.wantCluster("waiting", "waiting", false)
	w.comeBack("n1")
	w.wantCluster("running", "", true)
	if _, err := w.CordonNode(t.Context(), &api.CordonNodeRequest{Name: "n2"}); err != nil {
		t.Fatal(err)
	}
	apart := &api.RestartRequest{Cluster: "web", Rollback: true, On: map[string]string{"a": "n1", "b": "n2"}}
	if _, err := w.restart(apart); err != nil {
		t.Fatal(err)
	}

	each(func(a *coordinatortest.Agent, g string) { a.Stall("web", g, "disk root: no space left") })
	w.wantCluster("degraded", "degraded", true)
	l.agents["n1"].End("web", l.agents["n1"].Guests("web")[0], "QEMU was killed")
	w.wantCluster("degraded", "failed", true)
	each(func(a *coordinatortest.Agent, g string) { a.End("web", g, "QEMU was killed") })
	w.wantCluster("ended", "failed", true)

	l.agents["n1"].Inject(coordinatortest.Release, coordinatortest.Refuse(fault.Internal, "broken"))
	if rollBack() == nil {
		t.Fatal("a restart succeeds although a node refuses")
	}
	w.wantCluster("stopped", "failed", true)
	if err := rollBack(); err != nil {
		t.Fatal(err)
	}
	w.wantCluster("running", "", true)
	l.agents["n1"].Inject(coordinatortest.Destroy, coordinatortest.Refuse(fault.Internal, "it does not end"))
	if _, err := w.stopCluster("web"); err == nil {
		t.Fatal("a stop succeeds although a node refuses")
	}
	w.wantCluster("broken", "degraded", false)
	during(coordinatortest.Destroy, func() error {
		_, err := w.stopCluster("web")
		return err
	}, func() { w.wantCluster("stopping", "", false) })
}

func TestState_OfAnUnreadableSpecification(t *testing.T) {
	w := newWitness(newRig(t, "n1"))
	w.running("web", "a")
	w.wantCluster("running", "", true)
	w.edit(func(c *store.Cluster) { c.Spec = []byte("{") })
	w.wantCluster("broken", "failed", true)
	if page := w.page(""); !strings.Contains(page, "stored specification of cluster web") {
		t.Errorf("the page gives no reason: %s", page)
	}
	if _, err := w.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	w.wantCluster("broken", "degraded", false)
}

func TestState_AFinishedClusterRaisesNothing(t *testing.T) {
	l, clock := newTimedRig(t, "n1", "n2")
	w := newWitness(l)
	w.scheduled("web", "{every: 10m}", "a", "b")
	l.agents["n1"].Inject(coordinatortest.Prepare, coordinatortest.Refuse(fault.Internal, "the guest is ending"))
	w.awaitNext(clock, "a failure", func(s *api.ScheduleStatus) bool { return s.GetFailures() > 0 || isTaken(s) })
	for _, a := range l.agents {
		a.EndAs("web", a.Guests("web")[0], "it powered itself off", api.GuestEnding_GUEST_ENDING_POWERED_OFF)
	}
	w.wantCluster("ended", "", false)
	l.cut["n2"]()
	w.agree("its node is lost", func() map[string]bool {
		clock.Advance(interval)
		return map[string]bool{"lost": w.gauge("node_lost", "n2") == 1}
	})
	w.wantCluster("ended", "", false)
	if s := w.schedule("web"); s.GetFailures() != 0 || s.GetReason() != "" || s.GetNextUnixNs() != 0 {
		t.Errorf("schedule: %v", s)
	}
	if n := w.gauge("duty_failing"); n != 0 {
		t.Errorf("%v duties fail", n)
	}
}

func TestState_OfANodeIsTheSameEverywhere(t *testing.T) {
	w := newWitness(newRig(t))
	info := &api.NodeInfo{Name: "n1", Address: "127.0.0.1:1", FabricAddress: "127.0.0.1:1", Incarnation: "1"}
	for _, state := range []nodestate.State{nodestate.Alive, nodestate.NoRepository, nodestate.Lost} {
		if state == nodestate.NoRepository {
			info.RepositoryProblem = "its mount hangs"
		}
		w.agree("the node is "+string(state), func() map[string]bool {
			if state != nodestate.Lost {
				_, _ = w.registry.Register(t.Context(), &api.RegisterRequest{Node: info}) // or it is lost
			}
			reply, _ := w.ListNodes(t.Context(), &api.ListNodesRequest{})
			nodes := reply.GetNodes()
			return map[string]bool{
				"command": len(nodes) == 1 && nodestate.Of(nodes[0], nodes[0].GetAlive()) == state,
				"page":    strings.Contains(w.page("nodes"), " n1 "+string(state)+" "),
				"summary": strings.Contains(w.page(""), "all alive") == (state == nodestate.Alive),
				"lost":    (w.gauge("node_lost", "n1") == 1) == (state == nodestate.Lost),
				"mount":   (w.gauge("node_without_repository", "n1") == 1) == (state == nodestate.NoRepository),
			}
		})
	}
}

func TestState_ACoordinatorThatLosesItsMountIsNotReady(t *testing.T) {
	l := newRig(t, "n1")
	w := newWitness(l)
	l.change = nil
	standby := l.standby(1)
	want := func(about string, ready bool) {
		w.agree(about, func() map[string]bool {
			err := w.process.Ready(t.Context())
			return map[string]bool{
				"leader":  (err == nil) == ready && (ready || strings.Contains(err.Error(), "mounted")),
				"standby": (standby.process.Ready(t.Context()) == nil) == ready,
				"metric":  (w.gauge("repository_up") == 1) == ready,
			}
		})
	}
	want("the repository is there", true)
	w.agree("duties succeed", func() map[string]bool {
		all := map[string]bool{}
		for _, duty := range []string{"etcd", "leases", "count of packs"} {
			all[duty] = w.gauge("duty_last_success_timestamp_seconds", duty) > 0
		}
		return all
	})
	if err := os.Rename(l.repoDir(), l.repoDir()+".away"); err != nil {
		t.Fatal(err)
	}
	want("the repository is gone", false)
}

func TestState_AFailingDutyStaysSoBetweenItsAttempts(t *testing.T) {
	l, clock := newTimedRig(t, "n1")
	w := newWitness(l)
	w.scheduled("web", "{every: 10m}", "a")
	heal := l.readOnly(syscall.EROFS)
	w.awaitNext(clock, "two failures", func(s *api.ScheduleStatus) bool { return s.GetFailures() > 1 })
	l.await("the duty fails", func() bool { return w.gauge("duty_failing", "checkpoints") == 1 })
	heal()
	w.awaitNext(clock, "the duty succeeds", func(*api.ScheduleStatus) bool {
		return w.gauge("duty_failing", "checkpoints") == 0
	})
}
