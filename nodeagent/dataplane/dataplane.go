package dataplane

import (
	"context"
	"time"

	"fermata/nodeagent/fabric"
	"fermata/nodeagent/fabric/impair"
	"fermata/nodeagent/fencer"
)

// Plane is the part of a node's fabric that its agent uses. *fabric.Fabric documents all methods
// but Belongs, Fence and Orders.
//
// Calls identify guests and NICs by name instead of by object. They therefore also work with a
// fabric that another agent has used before, or that has replaced one that was lost. One call covers
// all NICs of a guest, so that a paused guest waits for only one round trip.
type Plane interface {
	// Incarnation identifies this run of the fabric. A new run has no state of the previous one.
	// A handover continues the run.
	Incarnation() string
	Clusters() (map[string]uint64, error)

	ContinueCluster(name string, since, epoch uint64) error
	RemoveCluster(name string) error
	SetPeers(cluster string, peers []fabric.Peer) error
	ClusterStats(cluster string) (fabric.ClusterStats, error)

	Join(cfg fabric.PortConfig) error
	Leave(cluster, guest string) error
	// Belongs registers the process of a guest. Without an agent, the fabric runs as long as
	// one of these processes does, and limits the size of their output files.
	Belongs(cluster, guest string, p Process) error
	Inject(cluster string, nic fabric.PortKey, frames [][]byte) error
	Refill(ctx context.Context, cluster, guest string) error
	AttachUplink(cfg fabric.UplinkConfig) error
	Durable(cluster string, epoch uint64)

	BeginFault(cluster string, since uint64, rule impair.Rule, checkOnly bool) error
	ReadFault(cluster, id string, end bool) (*impair.Status, error)
	ReportFault(cluster, id string, end bool) (*impair.Report, error)

	// Fence replaces the orders of the data plane's fencer, and Orders returns them.
	Fence(orders []fencer.Order) error
	Orders() ([]fencer.Order, error)

	// Guests may be paused during the calls of a cut, so these return when their context ends.
	BeginCut(cluster string, epoch uint64, members []string, patience time.Duration) error
	Gate(ctx context.Context, cluster, guest string, limit time.Duration) (early time.Duration, err error)
	Drain(ctx context.Context, cluster, guest string, budget time.Duration) (undrained int, err error)
	PassCut(ctx context.Context, cluster string, epoch uint64, guest string) error
	Ungate(cluster, guest string) error
	SendMarkers(ctx context.Context, cluster string, epoch uint64) error
	WaitMarkers(ctx context.Context, cluster string, epoch uint64) error
	AwaitFlush(ctx context.Context, cluster string, epoch uint64) (missing uint64, err error)
	ChannelState(ctx context.Context, cluster string, epoch uint64) (map[fabric.PortKey][][]byte, error)
	EndCut(cluster string, epoch uint64)

	Trace(ctx context.Context, cluster, network string, report func(events []fabric.Traced, lost uint64) error) error
}

// Process describes the process of a guest.
type Process struct {
	PID         int
	Output      []string // append-only files to which the process and its guest print, the console first
	OutputBytes int64    // disk space that each of these files may occupy
}
