package attempt_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"fermata/cmd/internal/attempt"
	"fermata/coordinator"
	jobs "fermata/coordinator/job"
	"fermata/coordinator/store"
	"fermata/coordinator/tiers"
	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/fault"
	"fermata/protocol/tier"
)

const onlyTransient = "guests: [{name: g1}, {name: g2}]\npolicies: {checkpoint: {every: never, transient: 1s}}"

func TestRun_SaysThatItIsUnprotected(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	j := s.admit(uid, "1", s.nodes[0]).script(specified(onlyTransient), every("never")).running()
	s.await("a notice", func() bool { return j.mentions("for stable checkpoints either: node n1 has no tier") })
}

// fenceKeeper is a store that lets a test write like its leader.
type fenceKeeper struct {
	store.Store
	fence atomic.Pointer[store.Fence]
}

func (k *fenceKeeper) CreateCluster(ctx context.Context, f store.Fence, c store.Cluster) error {
	k.fence.Store(&f)
	return k.Store.CreateCluster(ctx, f, c)
}

// withUndrained runs a job with a stable checkpoint. The nodes have no tiers, so the transient one of 2 MiB that
// follows it is only in the ledger.
func withUndrained(t *testing.T, limits jobs.Limits) (s *site, j *job, id string) {
	s = newSite(t)
	state := &fenceKeeper{Store: s.config.State.Store}
	s.reconfigure(func(c *coordinator.Config) {
		c.JobLimits, c.State = limits, &coordinator.State{Store: state, Elector: c.State.Elector}
	})
	j = s.admit(uid, "1", s.nodes[0]).script(every("never")).running()
	must(t, j.checkpoint())
	epoch, err := state.NextEpoch(t.Context(), *state.fence.Load(), cluster, 0)
	must(t, err)
	must(t, state.UpdateCluster(t.Context(), *state.fence.Load(), cluster, func(c *store.Cluster) (err error) {
		k := tier.Checkpoint{Epoch: epoch, Base: c.Tier.Base, Parts: 1, Begun: time.Now(), TierBytes: 2 << 20}
		c.Tier.Partners = map[string]string{"n1": "n2"}
		c.Tier.Ledger, err = c.Tier.Commit(k)
		return err
	}))
	return s, j, fmt.Sprintf("%s@%d", cluster, epoch)
}

func (j *job) transient() (taken *api.Checkpoint, err error) {
	err = j.call(func(ctx context.Context, c api.OperatorClient) error {
		events, err := c.TakeCheckpoint(ctx, &api.CheckpointRequest{Cluster: cluster, Transient: true})
		if err != nil {
			return err
		}
		result, err := client.Result(events, nil)
		taken = result.GetCheckpoint()
		return err
	})
	return taken, err
}

func TestLimits_DropUndrainedWorkAloud(t *testing.T) {
	t.Parallel()
	s, j, id := withUndrained(t, jobs.Limits{RepositoryBytes: 1})
	j.warnings <- attempt.Terminate
	if _, err := j.wait(); err != nil || !j.mentions(id+" was dropped") {
		t.Errorf("the job does not say that %s was dropped", id)
	}
	s.await("the event", func() bool {
		all, _ := s.config.State.Store.Entries(t.Context(), 0, 0)
		return slices.ContainsFunc(all, func(e *api.HistoryEntry) bool {
			return e.Kind == "checkpoint-dropped" && strings.HasPrefix(e.Text, id) && strings.Contains(e.Text, "quota")
		})
	})
}

func TestLimits_TransientInterval(t *testing.T) {
	t.Parallel()
	s, j, _ := withUndrained(t, jobs.Limits{Tiers: tiers.Limits{Every: time.Hour}})
	_, err := j.transient()
	wantClass(t, err, fault.Busy, "one transient checkpoint in 1h")
	_, err = s.admit(uid, "2", s.nodes[1]).script(specified(onlyTransient), keyed("second")).wait()
	wantClass(t, err, fault.Invalid, "no less than 1h")
}

func TestLimits_Tier(t *testing.T) {
	t.Parallel()
	_, j, _ := withUndrained(t, jobs.Limits{Tiers: tiers.Limits{Bytes: 1 << 20}})
	k, err := j.transient()
	if err != nil || !strings.Contains(strings.Join(k.GetWarnings(), ""), "stable one: the job has 2 MiB in the tiers") {
		t.Errorf("%v, %v; want a stable checkpoint that says why", k, err)
	}
}

func TestRun_WarnsOfWorkThatWasDroppedBeforeItsEnd(t *testing.T) {
	t.Parallel()
	s, j, id := withUndrained(t, jobs.Limits{RepositoryBytes: 1})
	state, _ := s.config.State.Store.(*fenceKeeper)
	must(t, state.UpdateCluster(t.Context(), *state.fence.Load(), cluster, func(c *store.Cluster) error {
		c.Tier = store.Tier{Ledger: c.Tier.Emptied(c.Epoch, "the keeper has been faster")}
		return nil
	}))
	j.warnings <- attempt.Terminate
	if _, err := j.wait(); err != nil || !j.mentions(id+" was dropped") {
		t.Errorf("%v, or the job does not say that %s was dropped", err, id)
	}
}
