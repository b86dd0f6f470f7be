package coordinator_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"fermata/coordinator/coordinatortest"
	"fermata/coordinator/store"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// fullStore is a store that may run out of space. Like etcd, it then refuses to write the
// records of clusters but still deletes them.
type fullStore struct {
	store.Store
	full atomic.Bool
}

func (s *fullStore) room() error {
	if s.full.Load() {
		return fault.New(fault.NoSpace, "the store is out of space")
	}
	return nil
}

func (s *fullStore) CreateCluster(ctx context.Context, f store.Fence, c store.Cluster) error {
	if err := s.room(); err != nil {
		return err
	}
	return s.Store.CreateCluster(ctx, f, c)
}

func (s *fullStore) UpdateCluster(ctx context.Context, f store.Fence, name string, change func(*store.Cluster) error) error {
	if err := s.room(); err != nil {
		return err
	}
	return s.Store.UpdateCluster(ctx, f, name, change)
}

func (s *fullStore) BeginOperation(ctx context.Context, f store.Fence, op store.Operation, change func(*store.Cluster) error) error {
	if err := s.room(); err != nil {
		return err
	}
	return s.Store.BeginOperation(ctx, f, op, change)
}

// TestRestart_ReplacesTheSpecificationOrNothing: a restart that brings back an earlier
// specification must not lose the cluster if the store refuses to write it.
func TestRestart_ReplacesTheSpecificationOrNothing(t *testing.T) {
	l := newRig(t, "n1", "n2")
	s := &fullStore{Store: l.store}
	l.state = s
	c := l.ready(0)
	c.taken("web", 1)
	if _, err := c.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	c.mustStartWithPause("web", "5s")
	if _, err := c.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	wantBudget := func(budget string) {
		t.Helper()
		got, err := c.GetCluster(t.Context(), &api.GetClusterRequest{Name: "web"})
		if err != nil || !strings.Contains(string(got.GetSpecYaml()), "pause_budget: "+budget) {
			t.Errorf("cluster %v, %v; want pause_budget %s", got, err, budget)
		}
	}
	s.full.Store(true)
	_, err := c.restart(&api.RestartRequest{Cluster: "web"})
	wantFault(t, err, fault.NoSpace)
	wantBudget("5s")
	s.full.Store(false)
	if _, err := c.restart(&api.RestartRequest{Cluster: "web"}); err != nil {
		t.Fatal(err)
	}
	wantBudget("10s")
}

// TestRestart_LetsGoOfItsCheckpointWhenTheStoreIsFull: a restart finds its checkpoint damaged
// and cannot record the next attempt, from a checkpoint with another specification. No hold
// may be left in the repository.
func TestRestart_LetsGoOfItsCheckpointWhenTheStoreIsFull(t *testing.T) {
	l := newRig(t, "n1", "n2")
	s := &fullStore{Store: l.store}
	l.state = s
	c := l.ready(0)
	c.taken("web", 1)
	if _, err := c.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	c.mustStartWithPause("web", "5s")
	c.mustCheckpoint("web")
	l.agents["n2"].Inject(coordinatortest.Create, func(context.Context, func() error) error {
		s.full.Store(true)
		return fault.New(fault.Corrupt, "damaged page")
	})
	_, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true})
	wantFault(t, err, fault.NoSpace)
	c.wantState("web", stopped, "out of space")
	operator, err := repository.Open(t.Context(), l.repoConfig())
	if err != nil {
		t.Fatal(err)
	}
	report, err := prune.Sweep(t.Context(), operator)
	if err != nil || len(report.InFlight) != 0 {
		t.Errorf("after the failed restart: %+v, %v; want no hold", report, err)
	}
}
