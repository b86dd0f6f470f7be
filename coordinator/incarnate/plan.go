// Package incarnate begins an incarnation of a cluster: it replaces the cluster's guests by those of a Plan.
//
// A Raise first does everything that can be undone: it checks the plan, chooses the epoch and stores its
// intent. Only then does it end the first guest of an earlier incarnation. Its Phase is stored with the
// intent, so that a successor of this coordinator can complete the work. protocol/RESTART.md has the rules.
package incarnate

import (
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jonboulle/clockwork"
	"google.golang.org/protobuf/proto"

	"fermata/coordinator/archive"
	"fermata/coordinator/assign"
	"fermata/coordinator/deploy"
	"fermata/coordinator/history"
	"fermata/coordinator/hold"
	"fermata/coordinator/inventory"
	"fermata/coordinator/site"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/imageio/baseimage"
	"fermata/imageio/manifest"
	"fermata/protocol/api"
)

// Leader holds what a leader needs to begin incarnations during its term. All fields but FenceCommand are required.
type Leader struct {
	Term         *term.Term
	Store        store.Store
	Nodes        *inventory.Registry
	Deployer     *deploy.Deployer
	Archive      *archive.Archive
	History      *history.History
	FenceCommand site.Command  // cuts off the node whose name it gets; without arguments: there is none
	LeaseTTL     time.Duration // how long a node counts as alive after it last registered
	Clock        clockwork.Clock
	Logger       hclog.Logger
}

// Holds returns the holds of incarnations on their packs.
func (l *Leader) Holds() hold.Holds {
	return hold.Holds{Term: l.Term, Store: l.Store, Nodes: l.Nodes, Archive: l.Archive}
}

// Order is what was asked for. It stays the same for all plans that a Raise tries.
type Order struct {
	Kind      store.Kind
	Into      string            // cluster that gets the guests
	Request   Request           // the operator's, stored for a successor
	StepClock bool              // the guests' clocks are set before any frame flows
	ReadData  bool              // the check reads all data, even if no guests are replaced
	Memory    api.MemoryLoading // for the nodes; see deploy.Incarnation
	Copies    bool              // the guests learn that they are copies, and draw new random numbers
	AnyVendor bool              // see any_cpu_vendor in api.RestartRequest
	Automatic bool              // it is a recovery, which no operator has asked for
	FallsBack bool              // the next recovery may pass over its checkpoint; see tier.Ledger.Recovered
	Progress  func(*api.Event)
}

// Request is a message of the API that asks for an incarnation.
type Request interface {
	proto.Message
	GetDisks() api.DiskLoading
	GetRequestId() string
}

// Plan says what the guests are made from, and where they will run.
type Plan struct {
	assign.Layout
	Spec   []byte         // canonical specification of the guests
	From   manifest.Round // the checkpoint; zero: the guests boot afresh
	Base   uint64         // if From is transient, the epoch of the stable checkpoint on which it builds
	Oldest uint64         // epoch of the oldest checkpoint that a successor may use instead

	// Images are the base images of guests that boot afresh, by name.
	Images map[string]*baseimage.Image
	// NoWayBack is set if a failure cannot restore the cluster's record, because Spec replaces the one there.
	NoWayBack bool
}

// nodes returns the nodes that get guests.
func (p Plan) nodes() []deploy.Node {
	nodes := make([]deploy.Node, 0, len(p.Parts))
	for _, part := range p.Parts {
		nodes = append(nodes, part.Node)
	}
	return nodes
}
