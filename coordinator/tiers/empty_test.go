package tiers

import (
	"context"
	"errors"
	"sync"
	"testing"

	"golang.org/x/sync/errgroup"

	"fermata/coordinator/store"
	"fermata/coordinator/store/memstore"
	"fermata/coordinator/term"
	"fermata/protocol/api"
)

// inStep is a store whose readers of a cluster wait for each other.
type inStep struct {
	store.Store
	readers sync.WaitGroup
}

func (s *inStep) Cluster(ctx context.Context, name string) (store.Cluster, error) {
	defer s.readers.Wait()
	defer s.readers.Done()
	return s.Store.Cluster(ctx, name)
}

func TestEmpty_TwiceAtOnce(t *testing.T) {
	ctx, state := t.Context(), memstore.New(memstore.Config{})
	s, fence := &inStep{Store: state}, state.Elect()
	c := store.Cluster{Name: "web", Spec: []byte("name: web"), State: api.ClusterState_CLUSTER_STATE_STOPPED}
	c.Tier.Partners = map[string]string{"n1": "n2"}
	_, err := s.NextEpoch(ctx, fence, c.Name, 7)
	if err := errors.Join(err, s.CreateCluster(ctx, fence, c)); err != nil {
		t.Fatal(err)
	}
	tiers := &Tiers{Term: term.New(ctx, s, fence), Store: s}
	var both errgroup.Group
	s.readers.Add(2)
	for range 2 {
		both.Go(func() error { return tiers.Empty(ctx, c.Name) })
	}
	if err := both.Wait(); err != nil {
		t.Error(err)
	}
}
