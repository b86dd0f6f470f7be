package keeper_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jonboulle/clockwork"

	"fermata/coordinator/history"
	"fermata/coordinator/inventory"
	"fermata/coordinator/keeper"
	"fermata/coordinator/store"
	"fermata/coordinator/store/memstore"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait/waittest"
)

const patience = 20 * time.Second

// rig is a keeper for one running cluster. It is also its Operations, which answer as the test
// says.
type rig struct {
	t     *testing.T
	store *memstore.Store
	fence store.Fence
	clock *clockwork.FakeClock
	term  *term.Term

	mu      sync.Mutex
	refuse  error // answer to the next calls; nil: success
	takes   bool  // calls that take a checkpoint succeed nevertheless
	taken   int   // checkpoints
	deleted int   // calls that delete old ones
	hangs   bool  // calls that take a checkpoint do not end
	waits   int   // calls that were refused because their turn had not come
}

func newRig(t *testing.T, schedule string) *rig {
	s := memstore.New(memstore.Config{})
	b := &rig{t: t, store: s, fence: s.Elect(), clock: clockwork.NewFakeClock()}
	text := "name: web\nguests: [{name: a, memory: 64MiB, kernel: /k}]\npolicies: {checkpoint: " + schedule + "}\n"
	err := s.CreateCluster(t.Context(), b.fence, store.Cluster{Name: "web", Spec: []byte(text), State: api.ClusterState_CLUSTER_STATE_RUNNING})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	tm := term.New(ctx, s, b.fence)
	b.term = tm
	t.Cleanup(func() {
		cancel()
		tm.Close()
	})
	log := hclog.NewNullLogger()
	h, err := history.Open(ctx, history.Config{Term: tm, Store: s, Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	nodes := inventory.New(inventory.Config{Term: tm, Store: s, History: h, Logger: log})
	keeper.New(keeper.Config{Term: tm, Store: s, Operations: b, Nodes: nodes, History: h, Clock: b.clock, Logger: log}).Begin()
	return b
}

func (b *rig) answer(done *int) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	refuse := b.refuse
	if b.takes && done == &b.taken {
		refuse = nil
	}
	if fault.ClassOf(refuse) == fault.Busy {
		b.waits++
	}
	if refuse == nil {
		*done++
	}
	return refuse
}

func (b *rig) TakeAutomatic(ctx context.Context, cluster string) error {
	b.mu.Lock()
	hangs := b.hangs
	b.mu.Unlock()
	if err := b.answer(&b.taken); err != nil {
		return err
	}
	if hangs {
		<-ctx.Done()
		return ctx.Err()
	}
	return b.store.UpdateCluster(ctx, b.fence, cluster, func(c *store.Cluster) error {
		c.Checkpoints = c.Checkpoints.Taken(b.clock.Now(), time.Second)
		return nil
	})
}

func (b *rig) Retain(context.Context, string) error { return b.answer(&b.deleted) }

func (b *rig) Recover(context.Context, store.Cluster) error { return nil }

func (b *rig) HasRoom(context.Context, store.Cluster) error { return nil }

func (b *rig) Continue(context.Context, store.Cluster) error { return nil }

func (b *rig) set(refuse error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.refuse = refuse
}

// until lets the time pass, in steps, until a condition holds.
func (b *rig) until(what string, step time.Duration, cond func() bool) {
	b.t.Helper()
	waittest.Until(b.t, patience, what, func() bool {
		b.mu.Lock()
		holds := cond()
		b.mu.Unlock()
		if !holds {
			b.clock.Advance(step)
		}
		return holds
	})
}

func (b *rig) reason() string {
	c, err := b.store.Cluster(b.t.Context(), "web")
	if err != nil {
		b.t.Error(err)
	}
	return c.Checkpoints.Reason
}

// TestKeeper_WaitsForItsTurn: work whose turn has not come is tried again, which is no failure. If
// its turn does not come for a whole interval, the reason is recorded.
func TestKeeper_WaitsForItsTurn(t *testing.T) {
	b := newRig(t, "{every: 1h, keep: {last: 1}}")
	b.until("a checkpoint, after which old ones are deleted", time.Second, func() bool { return b.taken == 1 && b.deleted == 1 })
	b.set(fault.New(fault.Busy, "deletion of checkpoint x@1 is in progress"))
	b.until("the next one waits", time.Minute, func() bool { return b.waits > 1 })
	b.until("it was missed", time.Minute, func() bool {
		return strings.Contains(b.reason(), "automatic checkpoint missed: deletion of checkpoint x@1")
	})
	if c, err := b.store.Cluster(t.Context(), "web"); err != nil || c.Checkpoints.Failures != 0 {
		t.Errorf("%+v, %v; want no failures", c.Checkpoints, err)
	}
	b.set(nil)
	b.until("its turn comes", time.Second, func() bool { return b.taken == 2 && b.deleted == 2 })
	if reason := b.reason(); reason != "" {
		t.Errorf("after a success, there is still the reason %q", reason)
	}
}

// TestKeeper_ShowsThatOldCheckpointsRemain: if the turn of a deletion does not come for a whole
// interval, the reason is recorded, although new checkpoints are taken.
func TestKeeper_ShowsThatOldCheckpointsRemain(t *testing.T) {
	b := newRig(t, "{every: 1h, keep: {last: 1}}")
	b.set(fault.New(fault.Busy, "checkpoint of cluster db is in progress"))
	b.mu.Lock()
	b.takes = true
	b.mu.Unlock()
	b.until("the reason is recorded", time.Minute, func() bool {
		return b.reason() == "cannot delete old checkpoints: checkpoint of cluster db is in progress"
	})
	b.set(nil)
	b.until("old checkpoints are deleted", time.Minute, func() bool { return b.deleted > 0 })
}

func TestKeeper_TellsASlowCheckpointFromOneThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newRig(t, "{every: 2h}")
		b.until("a checkpoint", time.Minute, func() bool { return b.taken > 0 })
		synctest.Wait()
		b.mu.Lock()
		b.hangs, b.taken = true, 0
		b.mu.Unlock()
		b.until("the next one", time.Minute, func() bool { return b.taken > 0 })
		for _, want := range []string{"", "checkpoints"} {
			time.Sleep(13 * time.Hour)
			failing := ""
			for _, s := range b.term.Duties.States() {
				failing += strings.Repeat(s.Name, s.Failing)
			}
			if failing != want {
				t.Errorf("failing duties: %q, want %q", failing, want)
			}
		}
	})
}
