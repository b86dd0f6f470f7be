package keeper

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jonboulle/clockwork"

	"fermata/coordinator/history"
	"fermata/coordinator/inventory"
	"fermata/coordinator/operation"
	"fermata/coordinator/store"
	"fermata/coordinator/store/memstore"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// fullTier takes the checkpoints of guests that never fit into their tier.
type fullTier struct {
	Operations
	stable int
}

func (*fullTier) TakeTransient(context.Context, string) error {
	return errors.Join(operation.ErrDirect, fault.New(fault.NoSpace, "the tier is full"))
}

func (f *fullTier) TakeAutomatic(context.Context, string) error {
	f.stable++
	return nil
}

func TestProtector_BacksOffWhileTheTierIsFull(t *testing.T) {
	for outside, want := range map[string]int{"allow": 4, "hold-until-replicated": 300} {
		t.Run(outside, func(t *testing.T) {
			ctx, s, clock, ops := t.Context(), memstore.New(memstore.Config{}), clockwork.NewFakeClock(), &fullTier{}
			tm, log := term.New(ctx, s, s.Elect()), hclog.NewNullLogger()
			t.Cleanup(tm.Close)
			h, err := history.Open(ctx, history.Config{Term: tm, Store: s, Logger: log})
			err = errors.Join(err, s.CreateCluster(ctx, tm.Fence(), store.Cluster{
				Name: "web", State: api.ClusterState_CLUSTER_STATE_RUNNING,
				Spec: []byte(`{name: web, guests: [{name: a, memory: 64MiB, kernel: /k}],
  policies: {checkpoint: {every: 10m, transient: 1s}}, networks: [{name: lan, uplink: b, outside: ` + outside + `}]}`),
			}))
			p := &protector{cluster: "web", Keeper: New(Config{
				Nodes: inventory.New(inventory.Config{Term: tm, Store: s, History: h, Logger: log}),
				Term:  tm, Store: s, Operations: ops, Transients: ops, History: h, Clock: clock, Logger: log,
			})}
			for second := 0; second < 300 && err == nil; second++ {
				_, err = p.look(ctx)
				clock.Advance(time.Second)
			}
			if err != nil || ops.stable != want {
				t.Fatalf("%d stable checkpoints in five minutes, %v; want %d", ops.stable, err, want)
			}
			c, _ := s.Cluster(ctx, "web")
			told, err := h.Entries(ctx, func(e *api.HistoryEntry) bool { return e.GetKind() == history.Unprotected })
			if c.Tier.Unprotected == "" || len(told) != 1 {
				t.Errorf("unprotected: %q, events %v, %v; want a reason, and one event", c.Tier.Unprotected, told, err)
			}
		})
	}
}
