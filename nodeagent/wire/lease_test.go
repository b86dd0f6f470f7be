package wire

import (
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/nodeagent/dataplane"
	"fermata/nodeagent/fencer"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fencing"
)

// orderPlane is a data plane that only keeps the orders for its fencer.
type orderPlane struct {
	dataplane.Plane
	orders []fencer.Order
}

func (p *orderPlane) Fence(orders []fencer.Order) error { p.orders = orders; return nil }
func (p *orderPlane) Orders() ([]fencer.Order, error)   { return p.orders, nil }

func TestRenew_OnlyWhatIsNotWithheld(t *testing.T) {
	host, plane := guest.NewHost(guest.Config{Node: "n1"}), &orderPlane{}
	host.Load(map[string]journal.Cluster{"c": {Name: "c", Epoch: 5, Fencing: fencing.Isolate}})
	host.Cluster("c").Add(&guest.Guest{Cluster: "c", Spec: &api.GuestSpec{Name: "g"}})
	newAgent := func() *Wire {
		return &Wire{Config: Config{Host: host}, Plane: plane, Fencer: fencer.New(hclog.NewNullLogger())}
	}
	w := newAgent()
	if err := w.Fence(); err != nil || len(w.Fencer.Isolated()) != 1 {
		t.Errorf("without any lease: %v, isolated: %v", err, w.Fencer.Isolated())
	}
	renew := func(ttl time.Duration, before uint64) error {
		return w.Renew(Renewal{fencer.Lease{Begun: fencer.Now(), TTL: ttl}, []*api.SupersededIncarnation{{Cluster: "c", BeforeEpoch: before}}})
	}
	for _, step := range []struct {
		what string
		do   func() error
	}{
		{"renewal", func() error { return renew(time.Hour, 5) }},
		{"lease is withheld", func() error { return renew(2*time.Hour, 6) }},
		{"new agent", func() error { w = newAgent(); return w.Fence() }},
		{"new data plane", func() error { plane.orders = nil; return w.Fence() }},
	} {
		if err := step.do(); err != nil || len(plane.orders) != 1 || plane.orders[0].Lease.TTL != time.Hour || len(w.Fencer.Isolated()) > 0 {
			t.Errorf("%s: %v, orders %+v; want the first lease", step.what, err, plane.orders)
		}
	}
}
