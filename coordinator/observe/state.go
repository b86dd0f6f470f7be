package observe

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/prometheus/client_golang/prometheus"

	"fermata/coordinator/archive"
	"fermata/coordinator/history"
	"fermata/coordinator/internal/duty"
	"fermata/coordinator/inventory"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/internal/nodestate"
	"fermata/internal/repowatch"
	"fermata/protocol/api"
)

// storeBudget bounds the one read of the store in a scrape. Prometheus waits for 10 s by default.
const storeBudget = 5 * time.Second

// Leader holds the parts of a term that an Observer reads. All are required unless they say otherwise.
type Leader struct {
	Store    store.Store
	Nodes    *inventory.Registry
	History  *history.History
	Archive  *archive.Archive
	LeaseTTL time.Duration
	Clock    clockwork.Clock // that dates checkpoints

	Term       *term.Term                       // optional: for its duties
	Repository *atomic.Pointer[repowatch.Sight] // optional: the latest look, or nil before the first
}

// tenure is what an Observer knows while its coordinator leads.
type tenure struct {
	Leader
	ctx        context.Context // ends with the term; a prometheus.Collector gets none
	plans      status.Plans
	repository repository
}

func (l Leader) duties() *duty.Roster {
	if l.Term == nil {
		return &duty.Roster{}
	}
	return l.Term.Duties
}

// Lead reports the state of clusters, nodes and the repository until ctx ends. Without metrics, it returns at once.
func (o *Observer) Lead(ctx context.Context, l Leader) {
	if o.work == nil {
		return
	}
	t := &tenure{Leader: l, ctx: ctx}
	o.leading.Store(t)
	defer o.leading.Store(nil)
	t.repository.watch(ctx, l, o.cfg.Logger)
}

// gauge describes a value that is read during a scrape.
type gauge struct {
	name, help string
	labels     []string
}

// scrape receives the gauges of one scrape.
type scrape struct {
	to    chan<- prometheus.Metric
	descs map[*gauge]*prometheus.Desc
}

func (s scrape) add(g *gauge, value float64, labels ...string) {
	if s.descs[g] == nil {
		s.descs[g] = prometheus.NewDesc(g.name, g.help, g.labels, nil)
	}
	m, err := prometheus.NewConstMetric(s.descs[g], prometheus.GaugeValue, value, labels...)
	if err != nil { // a damaged record has a name that is not UTF-8
		m = prometheus.NewInvalidMetric(s.descs[g], err)
	}
	s.to <- m
}

func truth(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

var (
	leads   = &gauge{"fermata_leader", "1 if this coordinator leads. Only the leader reports the site's state.", nil}
	storeUp = &gauge{"fermata_store_up", "1 if the leader could read all clusters from etcd.", nil}

	nodes       = &gauge{"fermata_nodes", "Nodes that hold a lease (alive), or not (lost).", []string{"state"}}
	nodeLost    = &gauge{"fermata_node_lost", "1 for each node that is lost.", []string{"node"}}
	nodeCutOff  = &gauge{"fermata_node_without_repository", "1 for each node that cannot use it.", []string{"node"}}
	leaseTTL    = &gauge{"fermata_node_lease_ttl_seconds", "Duration of the lease of a node.", nil}
	oldestLease = &gauge{"fermata_node_lease_oldest_seconds", "Longest silence among the nodes that are alive.", nil}
	nodeExpiry  = &gauge{
		"fermata_node_certificate_expiry_timestamp_seconds",
		"When the first certificate of a node that is alive expires.", []string{"node"},
	}
	guests = &gauge{"fermata_guests", "Guests that have not ended, on nodes that are alive.", nil}
	memory = &gauge{"fermata_guest_memory_bytes", "Memory for guests on nodes that are alive.", []string{"state"}}

	troubles = map[nodestate.State]*gauge{nodestate.Lost: nodeLost, nodestate.NoRepository: nodeCutOff}

	dutyDone = &gauge{
		"fermata_duty_last_success_timestamp_seconds",
		"When periodic work of this kind has last succeeded under this leader, or 0.", []string{"duty"},
	}
	dutyFails = &gauge{
		"fermata_duty_failing", "Periodic work of this kind whose latest attempt has failed or hangs.", []string{"duty"},
	}
)

// state collects the gauges. It asks neither nodes nor the repository.
type state struct{ *Observer }

// Describe implements prometheus.Collector. It describes nothing, because the set of gauges varies.
func (state) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (o state) Collect(to chan<- prometheus.Metric) {
	s, t := scrape{to, map[*gauge]*prometheus.Desc{}}, o.leading.Load()
	s.add(leads, truth(t != nil))
	if t == nil {
		return
	}
	ctx, cancel := context.WithTimeout(t.ctx, storeBudget)
	defer cancel()
	records, err := t.Store.Clusters(ctx)
	s.add(storeUp, truth(err == nil))
	reports := t.Nodes.Reports()
	if err == nil || len(records) > 0 {
		s.clusters(records, t.plans.Of(records), status.HeardOf(reports), t.Clock.Now())
	}
	s.add(leaseTTL, t.LeaseTTL.Seconds())
	s.nodes(reports)
	s.tiers(reports)
	t.repository.collect(s, t.Leader)
	for _, d := range t.duties().States() {
		s.add(dutyFails, float64(d.Failing), d.Name)
		s.add(dutyDone, timestamp(d.Succeeded), d.Name)
	}
}

// timestamp returns a time as Prometheus wants it, and 0 for none.
func timestamp(t time.Time) float64 {
	if t.IsZero() {
		return 0
	}
	return float64(t.UnixNano()) / 1e9
}

func (s scrape) nodes(reports []inventory.Report) {
	var alive, running, total, free float64
	var silence time.Duration
	var first *api.NodeInfo // whose certificate expires first
	for _, r := range reports {
		n := r.Node
		if g := troubles[nodestate.Of(n, !r.Lost)]; g != nil {
			s.add(g, 1, n.GetName())
		}
		if r.Lost {
			continue
		}
		alive, total, free = alive+1, total+float64(n.GetMemoryBytes()), free+float64(n.GetMemoryFreeBytes())
		silence = max(silence, time.Since(r.Heard))
		for _, g := range n.GetGuests() {
			running += truth(g.GetState() != api.GuestState_GUEST_STATE_DEAD)
		}
		if at := n.GetCertificateNotAfterUnixNs(); at != 0 && (first == nil || at < first.CertificateNotAfterUnixNs) {
			first = n
		}
	}
	s.add(nodes, alive, "alive")
	s.add(nodes, float64(len(reports))-alive, "lost")
	s.add(oldestLease, silence.Seconds())
	s.add(guests, running)
	s.add(memory, total-free, "used")
	s.add(memory, free, "free")
	if first != nil {
		s.add(nodeExpiry, float64(first.GetCertificateNotAfterUnixNs())/1e9, first.GetName())
	}
}
