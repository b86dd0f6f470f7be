// Package injections begins, lists and clears the faults of running clusters.
//
// The coordinator stores nothing about a fault. Each node keeps its part with a description of the whole, and undoes
// it at its deadline. So a fault needs no successor, and any leader can list it.
package injections

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/nodeconn"
	"fermata/coordinator/spec"
	"fermata/coordinator/status"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
)

// Config holds what an Injector needs. All fields are required.
type Config struct {
	Term    *term.Term
	Store   store.Store
	Nodes   *nodeconn.Pool
	History *history.History
}

// Injector does this work during one term.
//
// Concurrency: safe for use by several goroutines.
type Injector struct {
	cfg Config // immutable

	mu      sync.Mutex
	watches map[string][]*watch // by cluster; guarded by mu
}

// New returns an Injector.
func New(cfg Config) *Injector { return &Injector{cfg: cfg, watches: map[string][]*watch{}} }

// Inject begins a fault on all nodes that it concerns, or on none.
func (in *Injector) Inject(ctx context.Context, req *api.InjectRequest) (made *api.Injection, err error) {
	if err := injection.Check(req.GetFault()); err != nil {
		return nil, err
	}
	whole := &api.Injection{
		Id: cmp.Or(req.GetRequestId(), strings.ToLower(rand.Text()[:8])), Cluster: req.GetCluster(),
		Fault: proto.CloneOf(req.GetFault()), BegunUnixNs: time.Now().UnixNano(),
	}
	if whole.Fault.GetSeed() == 0 { // a repeated request must get the same one
		sum := sha256.Sum256([]byte(whole.GetId()))
		whole.Fault.Seed = uint64(binary.BigEndian.Uint32(sum[:])) + 1
	}
	if req.GetDryRun() {
		return in.begin(ctx, whole, true)
	}
	op := &api.Operation{Kind: history.Inject, Cluster: req.GetCluster()}
	err = in.cfg.History.Run(ctx, op, func(ctx context.Context) (history.Result, error) {
		whole.By = history.Current(ctx).By
		made, err = in.begin(ctx, whole, false)
		return history.Result{Text: whole.GetId() + ": " + injection.Text(whole.GetFault())}, err
	})
	return made, err
}

func (in *Injector) begin(ctx context.Context, whole *api.Injection, dryRun bool) (*api.Injection, error) {
	inc, err := in.incarnationOf(ctx, whole.GetCluster())
	if err != nil {
		return nil, err
	}
	if !life.Of(inc.Cluster).Up() {
		return nil, fault.New(fault.Invalid, "cluster %s is %s, not running", inc.Name, status.Word(inc.State))
	}
	parts, err := inc.split(whole.GetFault())
	if err != nil {
		return nil, err
	}
	nodes := slices.Sorted(maps.Keys(parts))
	for _, node := range nodes {
		if inc.injects[node] == nil {
			return nil, fault.WithHint(fault.New(fault.Mismatch, "the agent of node %s cannot inject faults", node),
				"upgrade it")
		}
		if parts[node].GetHost() && !slices.Contains(inc.injects[node].GetFeatures(), api.FeatureHostFaults) {
			return nil, fault.WithHint(
				fault.New(fault.Mismatch, "the agent of node %s is too old for faults that name the host", node), "upgrade it")
		}
	}
	if why := inc.evasion(whole.GetFault()); why != "" { // the nodes keep whole, so an upgrade does not hide this
		whole.Details, whole.Failures, whole.Shortfalls = []string{"failed: " + why}, []string{why}, []string{why}
	}
	call := func(checkOnly bool) ([]*api.FaultState, error) {
		begin := func(ctx context.Context, node string, c api.NodeClient) (*api.FaultState, error) {
			part := parts[node]
			return c.BeginFault(ctx, &api.BeginFaultRequest{
				Fence: inc.fence, Cluster: inc.Name, Epoch: inc.Since, Id: whole.GetId(), Whole: whole,
				Fault: part.GetFault(), Links: part.GetLinks(), Cards: part.GetCards(), CheckOnly: checkOnly,
				Host: part.GetHost(),
			})
		}
		states, errs := ask(ctx, inc, nodes, begin)
		for _, s := range states {
			if earlier := s.GetWhole(); earlier != nil && !proto.Equal(earlier.GetFault(), whole.GetFault()) {
				return nil, fault.New(fault.Exists, "another fault has the ID %s", whole.GetId())
			}
		}
		return states, errors.Join(errs...)
	}
	if dryRun || len(nodes) > 1 { // a refusal must not follow a fault that cannot be undone
		if _, err := call(true); err != nil || dryRun {
			return inc.merge(whole, nil), err
		}
	}
	states, err := call(false)
	if err != nil {
		return nil, errors.Join(err, in.withdraw(inc, nodes, whole, err))
	}
	made := inc.merge(cmp.Or(states[0].GetWhole(), whole), states)
	in.watch(inc, made)
	return made, nil
}

// withdraw undoes a fault that some nodes may have begun before it failed with err, and says what remains of it.
func (in *Injector) withdraw(inc incarnation, nodes []string, whole *api.Injection, err error) error {
	switch class := fault.ClassOf(err); {
	case class == fault.Exists:
		return nil // the ID is that of another fault
	case len(nodes) == 1 && !slices.Contains([]fault.Class{fault.Unknown, fault.Aborted, fault.Deadline}, class):
		return nil
	case whole.GetFault().GetForMs() == 0:
		return errors.New("some guests may have been struck")
	}
	if _, errs := inc.read(in.cfg.Term.Context(), nodes, []string{whole.GetId()}); errors.Join(errs...) != nil {
		return errors.New("a node that has begun the fault undoes it when its time is up")
	}
	return nil
}

// List returns the faults of a cluster's present incarnation.
func (in *Injector) List(ctx context.Context, cluster string) (*api.Injections, error) {
	inc, err := in.incarnationOf(ctx, cluster)
	if err != nil {
		return nil, err
	}
	all, _ := inc.list(ctx, nil) // Silent names the nodes that have failed
	return all, context.Cause(ctx)
}

// Clear undoes the faults with these IDs, or all, and returns them.
func (in *Injector) Clear(ctx context.Context, cluster string, ids []string) (*api.Injections, error) {
	inc, err := in.incarnationOf(ctx, cluster)
	if err != nil {
		return nil, err
	}
	other := func(i *api.Injection) bool { return len(ids) > 0 && !slices.Contains(ids, i.GetId()) }
	all, silence := inc.list(ctx, nil)
	var active []string
	for _, i := range all.GetInjections() {
		if i.GetActive() && !other(i) {
			active = append(active, i.GetId())
		}
	}
	for _, id := range ids {
		known := slices.ContainsFunc(all.GetInjections(), func(i *api.Injection) bool { return i.GetId() == id })
		if !known && silence == nil {
			return nil, fault.WithHint(fault.New(fault.NotFound, "cluster %s has no fault %q", cluster, id),
				"see fermata inject list "+cluster)
		}
	}
	if len(active) > 0 {
		all, silence = inc.list(ctx, active)
	}
	if silence != nil {
		return nil, fault.WithHint(fmt.Errorf("not all nodes have undone their faults: %w", silence),
			"a node undoes a fault by itself when its time is up")
	}
	all.Injections = slices.DeleteFunc(all.Injections, other)
	for _, i := range all.GetInjections() {
		if slices.Contains(active, i.GetId()) {
			in.unwatch(cluster, func(w *watch) bool { return w.id == i.GetId() })
			in.recordEnd(i, "was cleared")
		}
	}
	return all, nil
}

// incarnationOf reads what is stored about a cluster and its nodes.
func (in *Injector) incarnationOf(ctx context.Context, cluster string) (inc incarnation, err error) {
	inc = incarnation{fence: in.cfg.Term.Fence().API(), pool: in.cfg.Nodes, injects: map[string]*api.NodeInfo{}}
	if inc.Cluster, err = in.cfg.Store.Cluster(ctx, cluster); err != nil {
		return inc, err
	}
	if !life.MayHaveGuests(inc.Cluster) {
		return inc, nil
	}
	s, err := spec.Stored(cluster, inc.Spec)
	if err != nil {
		return inc, err
	}
	inc.layout = layout{cluster: cluster, guests: s.GuestSpecs(), nodes: inc.Assignments, gateways: map[string]bool{}}
	for _, n := range s.Networks {
		inc.gateways[n.Name] = n.Gateway != nil
	}
	infos, err := in.cfg.Store.NodesNamed(ctx, inc.AssignedNodes())
	for _, info := range infos {
		if slices.Contains(info.GetFeatures(), api.FeatureFaults) {
			inc.injects[info.GetName()] = info
		}
	}
	return inc, err
}
