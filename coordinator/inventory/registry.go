// Package inventory holds what a leader knows about the nodes: which have registered, which
// are lost, and what they report about their guests at one moment.
package inventory

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/coordinator/deploy"
	"fermata/coordinator/history"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/address"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/text"
)

// Config holds what a Registry needs. All fields are required.
type Config struct {
	Term     *term.Term
	Store    store.Store
	Deployer *deploy.Deployer
	History  *history.History
	LeaseTTL time.Duration // how long a node counts as alive after it last registered
	Logger   hclog.Logger
}

// Registry accepts the registrations of nodes during one term.
//
// Concurrency: safe for use by several goroutines.
type Registry struct {
	cfg   Config    // immutable
	begun time.Time // immutable

	cordoning sync.Mutex // serialises ChangeCordon

	mu           sync.Mutex
	incarnations map[string]string    // incarnation of each node's agent; guarded by mu
	heard        map[string]time.Time // when each node last registered; guarded by mu
	created      map[string]time.Time // see NoteCreated; guarded by mu
	lost         map[string]time.Time // when each lost node was last seen; guarded by mu
	judged       bool                 // Watch has looked for lost nodes at least once; guarded by mu
	troubles     map[string][]trouble // of each node, as it last reported them; guarded by mu
	queried      map[string][]trouble // see noteEndings; guarded by mu
	changed      func(cluster string) // see OnChange; guarded by mu
	nodeChanged  func(node string)    // see OnNodeChange; may be nil; guarded by mu

	reported map[string]*api.NodeInfo // latest registration of each node, which is immutable; guarded by mu
}

// New returns the registry for a term that begins now.
func New(cfg Config) *Registry {
	return &Registry{
		cfg: cfg, begun: time.Now(),
		incarnations: map[string]string{}, heard: map[string]time.Time{}, lost: map[string]time.Time{},
		created: map[string]time.Time{}, troubles: map[string][]trouble{}, queried: map[string][]trouble{},
		changed: func(string) {}, reported: map[string]*api.NodeInfo{},
	}
}

// OnChange makes the registry call f when guests of a cluster may have failed, or no longer fail. The
// name is empty if that may concern any cluster. f must not block.
func (r *Registry) OnChange(f func(cluster string)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.changed = f
}

// OnNodeChange makes the registry call f when a node is new, lost or back, or its agent has restarted. It then does
// not report that to the function of OnChange. f must not block.
func (r *Registry) OnNodeChange(f func(node string)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.nodeChanged = f
}

func (r *Registry) tellOfNode(node string) {
	r.mu.Lock()
	changed := r.nodeChanged
	r.mu.Unlock()
	if changed == nil {
		r.tell("")
		return
	}
	changed(node)
}

func (r *Registry) tell(cluster string) {
	r.mu.Lock()
	changed := r.changed
	r.mu.Unlock()
	changed(cluster)
}

// Lookup returns a node as it registered.
func Lookup(ctx context.Context, s store.Store, name string) (*api.NodeInfo, error) {
	info, err := s.Node(ctx, name)
	if !errors.Is(err, store.ErrNotFound) {
		return info, err
	}
	infos, _ := s.Nodes(ctx) // only for the hint
	names := make([]string, len(infos))
	for i, n := range infos {
		names[i] = n.GetName()
	}
	return nil, fault.WithHint(fault.New(fault.NotFound, "node %s has never registered", name), text.DidYouMean(name, names))
}

// Register stores a node's description of itself under a lease.
func (r *Registry) Register(ctx context.Context, req *api.RegisterRequest) (*api.RegisterReply, error) {
	info := req.GetNode()
	if err := store.CheckName("node", info.GetName()); err != nil {
		return nil, err
	}
	// A node may only register itself.
	if err := identity.RequireName(ctx, info.GetName()); err != nil {
		return nil, err
	}
	for _, a := range []struct{ what, address string }{
		{"address", info.GetAddress()}, {"fabric_address", info.GetFabricAddress()},
	} {
		if err := address.CheckDialled(a.address); err != nil {
			return nil, fault.Wrap(fault.Invalid, err, "register node %s: %s", info.GetName(), a.what)
		}
	}
	if err := r.checkTwin(ctx, info); err != nil {
		return nil, err
	}
	if err := r.checkRestored(ctx, info.GetName(), req.GetNewestFences()); err != nil {
		return nil, err
	}
	ttl := r.cfg.LeaseTTL
	if err := r.cfg.Store.PutNode(ctx, r.cfg.Term.Fence(), info, ttl); err != nil {
		return nil, fmt.Errorf("register node %s: %w", info.GetName(), err)
	}
	r.noteReport(info)
	r.noteAlive(info.GetName())
	r.noteIncarnation(info)
	r.noteTroubles(info)
	reply := &api.RegisterReply{LeaseTtlMs: uint64(ttl.Milliseconds())}
	// After noteAlive: whoever replaces a cluster and then reads LeaseBegun sees every lease that is
	// not withheld here.
	if err := r.addSuperseded(ctx, info, reply); err != nil {
		return nil, fmt.Errorf("register node %s: %w", info.GetName(), err)
	}
	r.addTierKeeps(ctx, info, reply)
	return reply, nil
}

// noteIncarnation logs nodes that are new and agents that have restarted. Nothing else
// needs to happen: a new agent takes over the guests of its predecessor, and a round that
// has lost its agent aborts by itself.
func (r *Registry) noteIncarnation(info *api.NodeInfo) {
	r.mu.Lock()
	before, known := r.incarnations[info.GetName()]
	r.incarnations[info.GetName()] = info.GetIncarnation()
	r.mu.Unlock()
	if before != info.GetIncarnation() && (known || len(info.GetGuests()) == 0) { // it may have lost guests without a trace
		r.tellOfNode(info.GetName())
	}
	switch {
	case !known:
		r.cfg.Logger.Info("node registered", "node", info.GetName(), "address", info.GetAddress(), "incarnation", info.GetIncarnation())
	case before != info.GetIncarnation():
		r.cfg.Logger.Warn("the agent of a node has restarted", "node", info.GetName(), "address", info.GetAddress(),
			"incarnation", info.GetIncarnation(), "guests", len(info.GetGuests()))
	}
}
