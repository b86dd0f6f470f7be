// Package teardown stops and deletes a cluster, and on request its checkpoints. It keeps no state: each plan follows
// from what is left, so a teardown that was interrupted is finished by another one.
package teardown

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/view"
	"fermata/coordinator/history"
	"fermata/coordinator/store"
	"fermata/internal/plural"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Request says what is to go.
type Request struct {
	Cluster           string
	DeleteCheckpoints bool
	Force             bool // give up transient checkpoints that cannot be drained, and guests on silent nodes
}

// Plan is a request that may be carried out, and what it has found.
type Plan struct {
	Request
	op          api.OperatorClient
	found       *api.Cluster      // nil: it is gone already
	checkpoints []*api.Checkpoint // oldest first
}

// New changes nothing. It refuses clusters whose guests belong to somebody else.
func New(ctx context.Context, op api.OperatorClient, req Request) (*Plan, error) {
	p := &Plan{Request: req, op: op}
	var missing, err error
	if p.found, missing = p.find(ctx); missing != nil && fault.ClassOf(missing) != fault.NotFound {
		return nil, missing
	}
	if p.checkpoints, err = p.list(ctx); err != nil {
		return nil, err
	}
	if missing != nil && len(p.checkpoints) == 0 && !p.wasDeleted(ctx) {
		return nil, missing // the name may be mistyped
	}
	return p, p.refuseForeign()
}

func (p *Plan) find(ctx context.Context) (*api.Cluster, error) {
	return p.op.GetCluster(ctx, &api.GetClusterRequest{Name: p.Cluster})
}

func (p *Plan) list(ctx context.Context) ([]*api.Checkpoint, error) {
	reply, err := p.op.ListCheckpoints(ctx, &api.ListCheckpointsRequest{Cluster: p.Cluster})
	if err != nil && fault.ClassOf(err) != fault.NotFound {
		return nil, fmt.Errorf("list its checkpoints: %w", err)
	}
	all := reply.GetCheckpoints()
	slices.SortFunc(all, func(a, b *api.Checkpoint) int { return cmp.Compare(a.GetEpoch(), b.GetEpoch()) })
	return all, nil
}

func (p *Plan) listIDs(ctx context.Context) ([]string, error) {
	all, err := p.list(ctx)
	ids := []string{}
	for _, c := range all {
		ids = append(ids, c.GetId())
	}
	return ids, err
}

// wasDeleted reports whether the history remembers the deletion of the cluster.
func (p *Plan) wasDeleted(ctx context.Context) bool {
	reply, _ := p.op.ListOperations(ctx, &api.ListOperationsRequest{Cluster: p.Cluster}) // no answer is no evidence
	return slices.ContainsFunc(reply.GetOperations(), func(op *api.Operation) bool {
		return op.GetKind() == history.Delete && op.GetState() == api.OperationState_OPERATION_STATE_DONE
	})
}

func (p *Plan) refuseForeign() error {
	if p.found.GetJob() != nil || store.IsJobCluster(p.Cluster) {
		return fault.WithHint(fault.New(fault.Invalid, "it belongs to a batch job, which may continue from its checkpoints"),
			"cancel the job; what is left goes with fermata cluster delete and fermata checkpoints delete")
	}
	for _, g := range p.found.GetGuests() {
		if g.GetAdopted() && p.stops() {
			return fault.WithHint(fault.New(fault.Invalid, "guest %s is adopted, and only its owner may end it", g.GetName()),
				"use fermata release, or fermata cluster stop if other guests are not adopted")
		}
	}
	return nil
}

// stops reports whether the cluster has guests, or may get some by a recovery.
func (p *Plan) stops() bool {
	return p.found != nil && (p.found.GetState() != api.ClusterState_CLUSTER_STATE_STOPPED ||
		p.found.GetDesiredState() == api.ClusterState_CLUSTER_STATE_RUNNING || len(p.found.GetLeftovers()) > 0)
}

// Forecast returns what Execute would return if nothing changed meanwhile.
func (p *Plan) Forecast() view.Down {
	d := view.Down{Cluster: p.Cluster, DryRun: true, Existed: p.found != nil, Guests: []string{},
		Unconfirmed: []string{}, Deleted: []string{}, Kept: []string{}}
	for _, g := range p.found.GetGuests() {
		if p.found.GetState() != api.ClusterState_CLUSTER_STATE_STOPPED {
			d.Guests = append(d.Guests, g.GetName())
		}
	}
	slices.Sort(d.Guests)
	for i, c := range p.checkpoints {
		if replaced := c.GetLevel() == api.LevelTransient && i < len(p.checkpoints)-1; replaced || p.DeleteCheckpoints {
			d.Deleted = append(d.Deleted, c.GetId())
		} else {
			d.Kept = append(d.Kept, c.GetId())
		}
	}
	return d
}

// Question returns what the user has to confirm, or an empty string if nothing is left to do.
func (p *Plan) Question() string {
	count := plural.Count(len(p.checkpoints), "checkpoint")
	var does []string
	if guests := len(p.Forecast().Guests); guests > 0 {
		does = append(does, "ends "+plural.Count(guests, "guest")+" and discards their disks")
	}
	if p.found != nil {
		does = append(does, "deletes cluster "+p.Cluster)
	}
	switch {
	case len(p.checkpoints) > 0 && p.DeleteCheckpoints:
		does = append(does, "permanently deletes "+count+" of "+p.Cluster)
	case p.found == nil:
		return ""
	case len(p.checkpoints) == 0:
		does = append(does, "leaves nothing of it, because it has no checkpoint")
	default:
		does = append(does, p.keeps(p.checkpoints[len(p.checkpoints)-1]))
	}
	return "this " + strings.Join(does, ", ")
}

// keeps says what the newest checkpoint saves of the cluster's work.
func (p *Plan) keeps(newest *api.Checkpoint) string {
	if newest.GetCreatedUnixNs() < p.found.GetCreatedUnixNs() {
		return "keeps no work since its creation, because " + newest.GetId() + " is older than that"
	}
	taken := time.Unix(0, newest.GetCreatedUnixNs()).UTC().Format(time.DateTime)
	keeps := fmt.Sprintf("keeps its work only up to %s of %sZ", newest.GetId(), taken)
	if p.Force && newest.GetLevel() == api.LevelTransient {
		keeps += ", if that can be drained"
	}
	return keeps
}

// Steps are those parts of a teardown whose progress the caller shows.
type Steps struct {
	Stop   func(context.Context) error
	Delete func(ctx context.Context, force bool) (dropped []string, err error)
	// Deleting is called before each checkpoint is deleted.
	Deleting func(id string, done, total int)
}

// Execute carries the plan out. Checkpoints go last, and the newest of them at the very end.
func (p *Plan) Execute(ctx context.Context, steps Steps) (d view.Down, err error) {
	if err := p.refresh(ctx); err != nil {
		return d, err
	}
	d = p.Forecast()
	d.DryRun, d.Deleted = false, []string{}
	if p.stops() {
		if err := p.stop(ctx, steps, &d); err != nil {
			return d, err
		}
	}
	// It takes no more checkpoints now, and no other cluster can have its name yet.
	own, err := p.listIDs(ctx)
	if err != nil {
		return d, err
	}
	if p.found != nil {
		dropped, err := steps.Delete(ctx, p.Force || p.DeleteCheckpoints)
		if err != nil {
			return d, fmt.Errorf("it is stopped, but stays: %w", err)
		}
		d.Deleted = append(d.Deleted, dropped...)
	}
	if p.DeleteCheckpoints {
		d.Deleted = own
		d.FreedBytes, err = p.deleteAll(ctx, own, steps.Deleting)
	}
	if err == nil {
		d.Kept, err = p.listIDs(ctx)
	}
	isBack := func(id string) bool { return slices.Contains(d.Deleted, id) }
	if i := slices.IndexFunc(d.Kept, isBack); err == nil && i >= 0 {
		err = fault.WithHint(fault.New(fault.Busy, "a drain or an import has stored %s meanwhile", d.Kept[i]),
			"repeat the command")
	}
	if err != nil {
		return d, fmt.Errorf("the cluster is deleted, but: %w", err)
	}
	d.Deleted = slices.DeleteFunc(own, func(id string) bool { return slices.Contains(d.Kept, id) })
	return d, nil
}

// stop ends the guests, and notes in d those whose nodes have not confirmed that. Only the cluster's record keeps such
// a guest from running on when its node is back, so it takes force to go on.
func (p *Plan) stop(ctx context.Context, steps Steps, d *view.Down) error {
	failure := steps.Stop(ctx)
	after, err := p.find(ctx)
	if err != nil {
		return fmt.Errorf("stop it: %w", cmp.Or(failure, err))
	}
	if failure != nil && len(silent(after)) == 0 {
		return fmt.Errorf("stop it: %w", failure)
	}
	for _, g := range silent(after) {
		d.Guests = slices.DeleteFunc(d.Guests, func(name string) bool { return name == g.GetName() })
	}
	if d.Unconfirmed = append(d.Unconfirmed, Unconfirmed(after)...); len(d.Unconfirmed) > 0 && !p.Force {
		return fault.WithHint(fault.New(fault.Unavailable, "it stays, because these guests may still run: %s",
			strings.Join(d.Unconfirmed, ", ")), "repeat the command when the node is back, or with --force if it is off")
	}
	return nil
}

// Unconfirmed returns the guests of a stopped or broken cluster that may still run, each as "GUEST on NODE".
func Unconfirmed(c *api.Cluster) (guests []string) {
	for _, g := range slices.Concat(c.GetLeftovers(), silent(c)) {
		guests = append(guests, g.GetName()+" on "+g.GetNode())
	}
	return guests
}

// silent returns the guests of a broken cluster about which their nodes say nothing.
func silent(c *api.Cluster) (guests []*api.GuestStatus) {
	for _, g := range c.GetGuests() {
		if c.GetState() == api.ClusterState_CLUSTER_STATE_BROKEN && g.GetState() == api.GuestState_GUEST_STATE_UNKNOWN {
			guests = append(guests, g)
		}
	}
	return guests
}

// refresh looks at the cluster again, because a confirmation may have taken any time.
func (p *Plan) refresh(ctx context.Context) error {
	now, err := p.find(ctx)
	if err != nil && fault.ClassOf(err) != fault.NotFound {
		return err
	}
	stopped := !p.stops()
	other := now != nil && (p.found == nil || now.GetCreatedUnixNs() != p.found.GetCreatedUnixNs())
	if now == nil { // another one may have come and gone
		ids, err := p.listIDs(ctx)
		if err != nil {
			return err
		}
		other = slices.ContainsFunc(ids, func(id string) bool {
			return !slices.ContainsFunc(p.checkpoints, func(c *api.Checkpoint) bool { return c.GetId() == id })
		})
	}
	if p.found = now; other || stopped && p.stops() {
		return fault.WithHint(fault.New(fault.Aborted, "somebody has created or started it meanwhile"),
			"nothing was changed; repeat the command if it is to go all the same")
	}
	return p.refuseForeign()
}

func (p *Plan) deleteAll(ctx context.Context, ids []string, deleting func(string, int, int)) (freed uint64, _ error) {
	for i, id := range ids {
		deleting(id, i, len(ids))
		reply, err := p.op.DeleteCheckpoint(ctx, &api.DeleteCheckpointRequest{Id: id})
		if err != nil && fault.ClassOf(err) != fault.NotFound { // a transient one has gone with its cluster
			return freed, fault.WithHint(fmt.Errorf("delete %s: %w", id, err), "repeat the command to delete the rest")
		}
		freed += reply.GetFreedBytes()
	}
	return freed, nil
}
