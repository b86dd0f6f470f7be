package coordinator_test

import (
	"syscall"
	"testing"
	"time"

	"fermata/coordinator/store"
	"fermata/protocol/api"
)

var firstAttempt = store.Job{UID: 1000, ID: "1", Attempt: 1}

// withJob starts the cluster of a job on n1. The rig has no certificates, without which no job can take one itself.
func (w witness) withJob() witness {
	t := w.rig.t
	t.Helper()
	w.cluster = store.JobCluster(firstAttempt.UID, "sim")
	w.rig.agents["n1"].BeginJob(firstAttempt.API())
	w.rig.await("n1 reports the job", func() bool {
		n, err := w.store.Node(t.Context(), "n1")
		return err == nil && n.Hosts(firstAttempt.API())
	})
	err := w.store.CreateCluster(t.Context(), *w.store.fence.Load(), store.Cluster{
		Name: w.cluster, Spec: specOf(w.cluster, "a"), State: stopped, Job: firstAttempt, Created: time.Now(),
	})
	if err == nil {
		_, err = w.startCluster(w.cluster)
	}
	if err != nil {
		t.Fatal(err)
	}
	return w
}

func (w witness) endJob() {
	w.rig.t.Helper()
	if _, err := w.EndJob(w.rig.t.Context(), &api.EndJobRequest{Job: firstAttempt.API()}); err != nil {
		w.rig.t.Fatal(err)
	}
}

func TestState_OfAJobIsTheSameEverywhere(t *testing.T) {
	l := newRig(t, "n1")
	w, n1 := newWitness(l).withJob(), l.agents["n1"]
	w.wantCluster("running", "", true)
	n1.Stall(w.cluster, "a", "disk root: no space left")
	w.wantCluster("degraded", "degraded", true)
	n1.End(w.cluster, "a", "QEMU was killed")
	w.wantCluster("ended", "failed", true)
	n1.EndAs(w.cluster, "a", "it powered itself off", poweredOff)
	w.wantCluster("ended", "", false)
	w.endJob()
	w.wantCluster("stopped", "", false) // it waits for the next attempt
}

func TestState_OfAJobOnALostNodeIsTheSameEverywhere(t *testing.T) {
	l := newRig(t, "n1")
	w := newWitness(l).withJob()
	l.cut["n1"]()
	l.await("n1 is lost", func() bool { return w.gauge("node_lost", "n1") == 1 })
	w.wantCluster("degraded", "failed", true)
	w.endJob()
	w.wantCluster("broken", "degraded", false)
}

func TestState_ADiscardThatFailsIsAFailingDuty(t *testing.T) {
	l, clock := newTimedRig(t, "n1")
	w := newWitness(l).withJob()
	w.mustCheckpoint(w.cluster)
	heal := l.readOnly(syscall.EROFS)
	w.edit(func(c *store.Cluster) { c.Job.Void = true })
	w.endJob()
	w.agree("the duty fails", func() map[string]bool {
		clock.Advance(time.Second)
		return map[string]bool{"job": w.gauge("duty_failing", "job") == 1}
	})
	heal()
	w.agree("the cluster is deleted", func() map[string]bool {
		clock.Advance(time.Second)
		return map[string]bool{"gone": w.gauge("clusters") == 0, "job": w.gauge("duty_failing", "job") == 0}
	})
}
