// Package store keeps the coordinator's durable state: its clusters, the operation that runs
// on each of them, the epochs already used, the registered nodes, and the history. There are two
// implementations: etcdstore for production, and memstore for unit tests of the coordinator.
// Package storetest tests both against this contract.
//
// Invariants:
//
//  1. A write with the fence of a deposed leader changes nothing. It fails
//     with ErrFenced, or with ErrInvalid if no leader could make it.
//  2. A cluster has at most one operation at a time.
//  3. The epoch of a cluster name only grows, even if the cluster is deleted
//     and created again, because its checkpoints may still exist.
//  4. Each write is atomic.
package store

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fencing"
)

// Reasons why a call is refused. They are wrapped with the object concerned and with a
// class of package fault.
var (
	ErrFenced   = errors.New("another coordinator leads")             // class stale
	ErrBusy     = errors.New("an operation is running")               // class busy
	ErrNotFound = errors.New("not found")                             // class not-found
	ErrExists   = errors.New("exists already")                        // class exists
	ErrInvalid  = errors.New("invalid value")                         // class invalid
	ErrCorrupt  = errors.New("stored record is damaged")              // class corrupt
	ErrConflict = errors.New("the record is being changed by others") // class busy
)

// Fence is the right to write. It proves that its holder was elected.
type Fence struct {
	Key   string // the leader's key in the election
	Token uint64 // revision at which that key was created; grows with each leader
	Store uint64 // identity of the store in which the leader was elected
}

// API returns the fence in the form that is sent to nodes.
func (f Fence) API() *api.Fence { return &api.Fence{Token: f.Token, Store: f.Store} }

// Cluster is the record of one cluster.
type Cluster struct {
	Name        string
	Spec        []byte // canonical YAML
	Created     time.Time
	State       api.ClusterState
	Reason      string            // why the cluster is broken or stopped
	Incarnation uint64            // counts starts and restarts
	Assignments map[string]string // node of each guest
	// Since is the epoch in which the current incarnation began. Guests of an older epoch
	// are leftovers. 0: the cluster was never started.
	Since uint64
	Epoch uint64 // last epoch used; changed by NextEpoch alone

	// Desired is running or stopped, as an operator has last asked; see ShouldRun. State is what
	// operations have achieved, and only the nodes know what has become of the guests since.
	Desired api.ClusterState
	Fencing fencing.Policy // of the current incarnation
	// Replaced is the strictest policy of earlier incarnations whose guests may not be fenced yet.
	Replaced fencing.Policy
	Lineage  Lineage

	Checkpoints Checkpoints
	Retention   Retention
	Tier        Tier
	Trickle     Trickle
	Recovery    Recovery
	Waiting     Waiting
	Reliability Reliability
	Job         Job
	Completed   Completions

	// StandardDevices says that its guests boot with the devices of spec.Spec.AddStandardDevices. Clusters that
	// earlier versions have created keep their machines.
	StandardDevices bool
}

// AssignedNodes returns the nodes in Assignments, each once, sorted by name.
func (c Cluster) AssignedNodes() []string {
	return slices.Compact(slices.Sorted(maps.Values(c.Assignments)))
}

// Kind is the kind of an operation.
type Kind string

// The kinds of operations.
const (
	Start      Kind = "start"
	Stop       Kind = "stop"
	Restart    Kind = "restart"
	Checkpoint Kind = "checkpoint"
)

// Operation records work that a new leader must finish or undo.
type Operation struct {
	// ID is chosen by the caller and unique. It identifies a call that is repeated because
	// its answer was lost.
	ID      string
	Kind    Kind
	Cluster string
	Epoch   uint64 // of the round or start; 0: none
	Phase   []byte // progress so far, encoded by the caller
	Started time.Time
	By      string // who has asked for it; see api.Operation
}

// Store keeps the coordinator's state.
//
// A change function receives the current record and changes it. The store writes the result
// in the same transaction as the rest of the call. It may call the function more than once.
// An error of the function ends the call: nothing is written, and the error is returned
// unwrapped.
//
// On error: the class is unknown-outcome if the write may have been made, and another one
// if it was not. Every write may be repeated.
//
// Concurrency: safe for use by several goroutines.
type Store interface {
	// Clusters returns all clusters, sorted by name. On error it returns those whose records it
	// could read.
	Clusters(ctx context.Context) ([]Cluster, error)
	// ClustersWithPrefix is Clusters for the names that begin with prefix. It does not read the others.
	ClustersWithPrefix(ctx context.Context, prefix string) ([]Cluster, error)
	Cluster(ctx context.Context, name string) (Cluster, error)
	// Outline is Cluster without Spec, Epoch and Assignments.
	Outline(ctx context.Context, name string) (Cluster, error)
	// PooledOutline is Outline for heartbeats. It may wait a moment, so that many callers share one read.
	PooledOutline(ctx context.Context, name string) (Cluster, error)
	// CreateCluster adds c. It ignores c.Epoch, because the name may have an epoch already.
	CreateCluster(ctx context.Context, f Fence, c Cluster) error
	UpdateCluster(ctx context.Context, f Fence, name string, change func(*Cluster) error) error
	// DeleteCluster removes the cluster but keeps its epoch. It returns ErrBusy while an
	// operation runs, and nil if there is no such cluster.
	DeleteCluster(ctx context.Context, f Fence, name string) error

	// NextEpoch returns a new epoch for this cluster name: greater than every epoch that it
	// has returned before, and at least atLeast.
	NextEpoch(ctx context.Context, f Fence, cluster string, atLeast uint64) (uint64, error)

	// BeginOperation claims op.Cluster for op and changes the cluster's record in the same
	// transaction (change may be nil). If another operation has claimed the cluster, the
	// error is ErrBusy and names that operation.
	BeginOperation(ctx context.Context, f Fence, op Operation, change func(*Cluster) error) error
	// AdvanceOperation records the progress of the operation. It returns ErrNotFound if the
	// operation is not running.
	AdvanceOperation(ctx context.Context, f Fence, cluster, id string, phase []byte) error
	// EndOperation removes the operation and changes the cluster's record in the same
	// transaction (change may be nil). If the operation is not running, it has ended
	// before: EndOperation then returns nil without calling change.
	EndOperation(ctx context.Context, f Fence, cluster, id string, change func(*Cluster) error) error
	// Operations returns the running operations, sorted by cluster.
	Operations(ctx context.Context) ([]Operation, error)

	// SetAside ends an operation that has an epoch but keeps it, with this phase, as
	// unsettled. This frees the cluster although something remains to be done that is not
	// urgent. Like EndOperation, it does nothing if the operation is not running.
	SetAside(ctx context.Context, f Fence, cluster, id string, phase []byte) error
	// Unsettled returns the operations that were set aside, sorted by cluster and epoch.
	// They outlive the record of their cluster.
	Unsettled(ctx context.Context) ([]Operation, error)
	// Settle removes an operation that was set aside. It returns nil if there is none.
	Settle(ctx context.Context, f Fence, cluster string, epoch uint64) error

	// PutNode stores a node's description of itself. The node counts as alive until ttl has
	// passed without another PutNode. The store sets LastSeenUnixNs, Alive and Cordon of
	// info. A call that changes nothing must not make the store grow.
	PutNode(ctx context.Context, f Fence, info *api.NodeInfo, ttl time.Duration) error
	// Nodes returns every node that has ever registered, sorted by name.
	Nodes(ctx context.Context) ([]*api.NodeInfo, error)
	// NodesNamed is Nodes for some names. It leaves out unknown ones, and its cost does not depend on the others.
	NodesNamed(ctx context.Context, names []string) ([]*api.NodeInfo, error)
	// Node returns one of them.
	Node(ctx context.Context, name string) (*api.NodeInfo, error)
	// CordonNode sets Cordon of a node that has registered. An empty reason removes the cordon.
	CordonNode(ctx context.Context, f Fence, name, reason string) error
	// ForgetNode removes a node, and its cordon, until it registers again.
	ForgetNode(ctx context.Context, f Fence, name string) error

	// PutEntry adds an entry to the history, under the number that the caller has given it. Maintain
	// keeps the newest MaxEntries routine entries, and as many others. So frequent work does not
	// displace rare events.
	PutEntry(ctx context.Context, f Fence, e *api.HistoryEntry, routine bool) error
	// Entries returns the entries with numbers above after, in their order. If last is not 0, it returns
	// only the newest so many.
	Entries(ctx context.Context, after uint64, last int) ([]*api.HistoryEntry, error)

	// Revocations returns the encoded list of revoked certificates, or no bytes.
	Revocations(ctx context.Context) ([]byte, error)
	// PutRevocations replaces that list. check receives the stored one, and is treated like a change function.
	PutRevocations(ctx context.Context, f Fence, list []byte, check func(stored []byte) error) error

	// Maintain keeps the store small and its records of lost nodes accurate. The leader
	// calls it every MaintainEvery.
	Maintain(ctx context.Context, f Fence) error
	// Renew gives the store a new identity and ends the leadership of f. A leader calls it
	// when it finds that the store was restored to an earlier state: fences issued after that
	// state would otherwise look newer than all that follow.
	Renew(ctx context.Context, f Fence) error
}

// MaintainEvery is how often the leader calls Maintain.
const MaintainEvery = time.Minute
