// Package status answers queries about clusters, guests and nodes. Every coordinator can
// answer them, whether it leads or not: the store holds the decisions, and the nodes report
// the actual state.
package status

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jonboulle/clockwork"

	"fermata/coordinator/archive"
	"fermata/coordinator/deploy"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/coordinator/nodeconn"
	"fermata/coordinator/schedule"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/identity"
)

// Config holds what a Reader needs. All fields are required.
type Config struct {
	Store    store.Store
	Nodes    *nodeconn.Pool
	Deployer *deploy.Deployer
	Archive  *archive.Archive
	Clock    clockwork.Clock // for the schedule of checkpoints
	Logger   hclog.Logger
}

// Reader answers the queries.
//
// Concurrency: safe for use by several goroutines.
type Reader struct {
	cfg Config // immutable
}

// New returns a Reader.
func New(cfg Config) *Reader { return &Reader{cfg: cfg} }

// Cluster returns one cluster with the current state of its guests.
func (r *Reader) Cluster(ctx context.Context, name string) (*api.Cluster, error) {
	rec, err := r.cfg.Store.Cluster(ctx, name)
	if err != nil {
		return nil, err
	}
	var infos []*api.NodeInfo
	if p, _ := identity.PeerFromContext(ctx); rec.Job.ID != "" && p.Role != identity.RoleOperator {
		// All jobs of a site ask every few seconds, and only operators look for leftovers on other nodes.
		infos, err = r.cfg.Store.NodesNamed(ctx, rec.AssignedNodes())
	} else {
		infos, err = r.cfg.Store.Nodes(ctx)
	}
	if err != nil {
		return nil, err
	}
	return r.withGuests(ctx, []store.Cluster{rec}, infos)[0], nil
}

// Recorded is Cluster as if no node had answered.
func (r *Reader) Recorded(ctx context.Context, name string) (*api.Cluster, error) {
	rec, err := r.cfg.Store.Cluster(ctx, name)
	if err != nil {
		return nil, err
	}
	return r.withGuests(ctx, []store.Cluster{rec}, nil)[0], nil
}

// Clusters returns all clusters with the current state of their guests.
func (r *Reader) Clusters(ctx context.Context) ([]*api.Cluster, error) {
	recs, err := r.cfg.Store.Clusters(ctx)
	if err != nil {
		return nil, err
	}
	infos, err := r.cfg.Store.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	return r.withGuests(ctx, recs, infos), nil
}

// withGuests queries each node that has guests of these clusters once.
func (r *Reader) withGuests(ctx context.Context, recs []store.Cluster, infos []*api.NodeInfo) []*api.Cluster {
	wanted := map[string]bool{}
	for _, rec := range recs {
		for _, node := range rec.Assignments {
			wanted[node] = true
		}
	}
	live := r.liveGuests(ctx, infos, wanted)
	last := make(map[string]*api.NodeInfo, len(infos))
	for _, info := range infos {
		last[info.GetName()] = info
	}
	maps.Copy(last, live)
	caller, _ := identity.PeerFromContext(ctx) // without a certificate, it is no viewer
	all := make([]*api.Cluster, 0, len(recs))
	for _, rec := range recs {
		out := &api.Cluster{
			Name: rec.Name, Epoch: rec.Epoch, SpecYaml: rec.Spec, WaitsWith: waitsWith(rec),
			CreatedUnixNs: rec.Created.UnixNano(), IncarnationEpoch: rec.Since,
		}
		out.State, out.Reason = recorded(rec)
		if caller.Role == identity.Viewer { // user_data, command lines and hooks may contain secrets
			out.SpecYaml = []byte("# A viewer may not read the specification.\n")
		}
		if out.Job = rec.Job.API(); !rec.Job.Ended.IsZero() {
			out.JobEndedUnixNs = rec.Job.Ended.UnixNano()
		}
		_, out.DesiredState = life.Shown(rec)
		s, err := spec.Stored(rec.Name, rec.Spec)
		if err != nil {
			// One unreadable record must not hide the other clusters.
			out.State, out.Reason = recorded(unreadable(rec, err))
			all = append(all, out)
			continue
		}
		for _, g := range s.GuestSpecs() {
			out.Guests = append(out.Guests, guestStatus(rec, g, live, last))
		}
		if life.Of(rec).Up() {
			out.State, out.Reason = condition(out.Guests, live)
		}
		out.Leftovers = inventory.Leftovers(rec, infos, live)
		works := life.Of(rec).Up() && !Finished(rec, nodesOf(rec, last)) // otherwise nothing is due, or needs protection
		out.Schedule = scheduleStatus(rec, s.Policies.Checkpoint, works, r.cfg.Clock.Now())
		out.Tier = tierOf(rec, s.Policies.Checkpoint, works, lostAmong(infos), r.cfg.Clock.Now())
		out.Schedule.BoundMs = uint64(schedule.Cost(rec, s, schedule.ReadsAll(rec)).Bound().Milliseconds())
		out.Recovery = recoveryStatus(rec, s.Policies, r.cfg.Clock.Now())
		for _, node := range slices.Sorted(maps.Keys(live)) {
			for _, u := range live[node].GetUplinks() {
				if u.GetCluster() == rec.Name {
					out.Uplinks = append(out.Uplinks, u)
				}
			}
		}
		all = append(all, out)
	}
	return all
}

// guestStatus combines the record of a guest with the report of its node. live has the nodes that answer, and last the
// latest reports of all.
func guestStatus(rec store.Cluster, g *api.GuestSpec, live, last map[string]*api.NodeInfo) *api.GuestStatus {
	status := &api.GuestStatus{
		Cluster: rec.Name, Name: g.GetName(), MemoryBytes: g.GetMemoryBytes(), Vcpus: g.GetVcpus(),
		Adopted: g.GetAdopt() != "", State: api.GuestState_GUEST_STATE_ABSENT,
	}
	if !life.MayHaveGuests(rec) {
		return status
	}
	node, assigned := rec.Assignments[g.GetName()]
	if !assigned {
		return status
	}
	status.Node = node
	info, answers := live[node]
	if !answers {
		info, status.State = last[node], api.GuestState_GUEST_STATE_UNKNOWN
	}
	for _, there := range info.GetGuests() {
		// A guest that has powered off stays so, whatever becomes of its node.
		known := answers || poweredOff(there) && life.Of(rec).Up()
		if known && there.GetCluster() == rec.Name && there.GetName() == g.GetName() && !inventory.IsSuperseded(rec, there) {
			return there
		}
	}
	return status
}

// liveGuests queries the named nodes for their state. The result omits nodes that do not
// answer.
func (r *Reader) liveGuests(ctx context.Context, infos []*api.NodeInfo, names map[string]bool) map[string]*api.NodeInfo {
	live := map[string]*api.NodeInfo{}
	var mu sync.Mutex // guards live
	var wg sync.WaitGroup
	for _, info := range infos {
		if !names[info.GetName()] {
			continue
		}
		wg.Go(func() {
			fresh, err := r.cfg.Deployer.Status(ctx, deploy.NodeOf(info))
			if err != nil {
				r.cfg.Logger.Debug("node does not answer", "node", info.GetName(), "error", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			live[info.GetName()] = fresh
		})
	}
	wg.Wait()
	return live
}

// Nodes returns all nodes as they registered.
func (r *Reader) Nodes(ctx context.Context) (*api.ListNodesReply, error) {
	infos, err := r.cfg.Store.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	return &api.ListNodesReply{Nodes: infos}, nil
}

// Node returns the current state of one node, or its last registration if the node does not
// answer.
func (r *Reader) Node(ctx context.Context, name string) (*api.NodeInfo, error) {
	info, err := inventory.Lookup(ctx, r.cfg.Store, name)
	if err != nil {
		return nil, err
	}
	fresh, err := r.cfg.Deployer.Status(ctx, deploy.NodeOf(info))
	if err != nil {
		for _, g := range info.GetGuests() {
			g.State = api.GuestState_GUEST_STATE_UNKNOWN
		}
		return info, nil
	}
	fresh.Address, fresh.FabricAddress = info.GetAddress(), info.GetFabricAddress()
	fresh.Alive, fresh.LastSeenUnixNs, fresh.Cordon = info.GetAlive(), time.Now().UnixNano(), info.GetCordon()
	return fresh, nil
}
