package inventory

import (
	"context"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/peer"

	"fermata/coordinator/history"
	"fermata/coordinator/store"
	"fermata/coordinator/store/memstore"
	"fermata/coordinator/term"
	"fermata/protocol/api"
)

func newRegistry(t *testing.T) *Registry {
	s := memstore.New(memstore.Config{})
	tm := term.New(t.Context(), s, s.Elect())
	h, err := history.Open(t.Context(), history.Config{Term: tm, Store: s, Logger: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	return New(Config{Term: tm, Store: s, History: h, LeaseTTL: time.Minute, Logger: hclog.NewNullLogger()})
}

// register registers node n1.
func register(t *testing.T, r *Registry, guests ...*api.GuestStatus) {
	t.Helper()
	node := &api.NodeInfo{Name: "n1", Address: "127.0.0.1:1", FabricAddress: "127.0.0.1:2", Incarnation: "i", Guests: guests}
	if _, err := r.Register(peer.NewContext(t.Context(), &peer.Peer{}), &api.RegisterRequest{Node: node}); err != nil {
		t.Fatal(err)
	}
}

// thrifty is a store that fails a test on reads whose cost grows with the number of nodes.
type thrifty struct {
	store.Store
	t *testing.T
}

func (s thrifty) Nodes(ctx context.Context) ([]*api.NodeInfo, error) {
	s.t.Error("all nodes were read")
	return s.Store.Nodes(ctx)
}

func (s thrifty) Cluster(ctx context.Context, name string) (store.Cluster, error) {
	s.t.Error("a whole cluster was read")
	return s.Store.Cluster(ctx, name)
}

// All nodes register at once when a term begins. They must be done before their leases end.
func TestRegister_ReadsNothingLarge(t *testing.T) {
	r := newRegistry(t)
	r.cfg.Store = thrifty{r.cfg.Store, t}
	register(t, r, &api.GuestStatus{Cluster: "web", Name: "a", Epoch: 1})
}

func TestLeaseBegun_IsNotBeforeGuestsWereCreated(t *testing.T) {
	r := newRegistry(t)
	register(t, r)
	created := time.Now()
	if r.NoteCreated("n1"); r.LeaseBegun("n1").Before(created) {
		t.Error("a registration that was sent before the guests existed could give them a longer lease")
	}
}

// A query sees the end of a guest, an older registration arrives, and then one that has the end.
func TestEnding_IsRecordedOnceAndWakesTheSupervisor(t *testing.T) {
	r := newRegistry(t)
	dead := &api.GuestStatus{Cluster: "web", Name: "a", Epoch: 1, State: api.GuestState_GUEST_STATE_DEAD}
	wantOneEntry := func() {
		t.Helper()
		found, err := r.cfg.History.Entries(t.Context(), func(e *api.HistoryEntry) bool { return e.GetKind() == history.GuestExited })
		if len(found) != 1 {
			t.Errorf("entries %v (%v), want one", found, err)
		}
	}
	r.noteEndings(&api.NodeInfo{Name: "n1", Guests: []*api.GuestStatus{dead}})
	wantOneEntry()
	register(t, r, &api.GuestStatus{Cluster: "web", Name: "a", Epoch: 1, State: api.GuestState_GUEST_STATE_RUNNING})
	woken := false
	r.OnChange(func(string) { woken = true })
	register(t, r, dead)
	if wantOneEntry(); !woken {
		t.Error("the supervisor does not learn that the registration has changed")
	}
}
