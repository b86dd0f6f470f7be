package operation

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jonboulle/clockwork"

	"fermata/coordinator/history"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/coordinator/store/memstore"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/wait/waittest"
)

// stillborn is a checkpoint that is recorded but never begins.
type stillborn struct{ *Runner }

var errStillborn = errors.New("round refused")

func (stillborn) plan(context.Context) error    { return nil }
func (stillborn) recover(context.Context) error { return nil }
func (o stillborn) run(ctx context.Context) (*api.Event, error) {
	if _, err := o.Term.Begin(ctx, store.Operation{Kind: store.Checkpoint, Cluster: "web", Epoch: 1}, nil); err != nil {
		return nil, err
	}
	return nil, errStillborn
}

// newRunner returns the runner of a leader that knows the running cluster web.
func newRunner(t *testing.T) *Runner {
	s, log, clock := memstore.New(memstore.Config{}), hclog.NewNullLogger(), clockwork.NewFakeClock()
	f := s.Elect()
	web := store.Cluster{
		Name: "web", Spec: []byte("name: web\nguests: [{name: a, memory: 64MiB, kernel: /k}]\n"), State: api.ClusterState_CLUSTER_STATE_RUNNING,
	}
	if err := s.CreateCluster(t.Context(), f, web); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	tm := term.New(ctx, s, f)
	h, err := history.Open(ctx, history.Config{Term: tm, Store: s, Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	r := New(Config{
		Term: tm, Store: s, History: h, Status: status.New(status.Config{Store: s, Clock: clock, Logger: log}), Clock: clock, Logger: log,
	})
	t.Cleanup(func() {
		cancel()
		r.Term.Close()
	})
	return r
}

// TestDo_FailedOperationFreesItsCluster: an operation that fails between its record and its
// first call must not block the cluster until another coordinator leads.
func TestDo_FailedOperationFreesItsCluster(t *testing.T) {
	r, ctx := newRunner(t), t.Context()
	if _, err := r.do(ctx, store.Checkpoint, "web", "", stillborn{r}); !errors.Is(err, errStillborn) {
		t.Fatalf("the operation returned %v, want %v", err, errStillborn)
	}
	waittest.Until(t, 20*time.Second, "the cluster is free", func() bool {
		ops, err := r.Store.Operations(ctx)
		end, claimErr := r.Term.Claim(ctx, "web", term.Work{Text: "test"})
		if claimErr != nil {
			return false
		}
		end()
		return err == nil && len(ops) == 0
	})
}

// TestAdopt_OperatorsWaitForTheEndOfARound: after an election, no command is refused because the new
// leader ends the round of the old one.
func TestAdopt_OperatorsWaitForTheEndOfARound(t *testing.T) {
	r := newRunner(t)
	unreadable := store.Operation{ID: "checkpoint-1", Kind: store.Checkpoint, Cluster: "web", Epoch: 1, Phase: []byte("{")} // its recovery does not end
	if err := r.Store.BeginOperation(t.Context(), r.Term.Fence(), unreadable, nil); err != nil {
		t.Fatal(err)
	}
	if err := r.Adopt(t.Context()); err != nil {
		t.Fatal(err)
	}
	impatient, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := r.Term.Claim(impatient, "web", term.Work{Text: "stop"}); !errors.Is(err, context.Canceled) {
		t.Errorf("%v; want the end of the wait", err)
	}
}
