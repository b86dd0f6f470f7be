package operation

import (
	"context"
	"errors"
	"fmt"
	"time"

	"fermata/coordinator/assign"
	"fermata/coordinator/history"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// CreateCluster registers a cluster without starting it.
func (r *Runner) CreateCluster(ctx context.Context, req *api.CreateClusterRequest) (c *api.Cluster, err error) {
	s, _, err := spec.Sent(req.GetSpecYaml())
	if err != nil {
		return nil, err
	}
	if store.IsJobCluster(s.Name) {
		return nil, reservedName(s.Name)
	}
	err = r.History.Run(ctx, &api.Operation{Kind: history.Create, Cluster: s.Name}, func(ctx context.Context) (_ history.Result, err error) {
		c, err = r.create(ctx, s)
		return history.Result{}, err
	})
	return c, err
}

func reservedName(cluster string) error {
	return fault.New(fault.Invalid, "cluster %s: names of the form job-NUMBER-… are reserved for batch jobs", cluster)
}

func (r *Runner) create(ctx context.Context, s *spec.Spec) (*api.Cluster, error) {
	nodes, err := r.Store.Nodes(ctx)
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	if r.keepMachines(ctx, s) { // otherwise the first start decides
		if err := assign.Settle(s, nodes, assign.Wishes{}); err != nil {
			return nil, err
		}
	}
	if err := assign.CheckSupport(s, nodes); err != nil {
		return nil, err
	}
	canonical, err := s.Encode()
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	// Do not claim a cluster that exists, because its automatic checkpoint would give way in vain.
	switch _, err := r.Store.Cluster(ctx, s.Name); {
	case err == nil:
		return nil, store.Exists("cluster", s.Name)
	case !errors.Is(err, store.ErrNotFound):
		return nil, err
	}
	release, err := r.Term.Claim(ctx, s.Name, term.Work{Text: "create"})
	if err != nil {
		return nil, err
	}
	defer release()
	if err := r.storeCluster(ctx, s.Name, canonical, store.AfterAny); err != nil {
		return nil, err
	}
	r.Logger.Info("cluster created", "cluster", s.Name, "guests", len(s.Guests))
	return r.Status.Cluster(ctx, s.Name)
}

// storeCluster adds the record of a stopped cluster.
func (r *Runner) storeCluster(ctx context.Context, name string, canonical []byte, retention store.Retention) error {
	// Do not retry. If the first attempt succeeded unnoticed, a second one would return
	// "exists", so report the unknown outcome to the caller.
	return r.Store.CreateCluster(ctx, r.Term.Fence(), life.New(store.Cluster{
		Name: name, Spec: canonical, Created: time.Now(), StandardDevices: true, Retention: retention,
	}, store.Job{}))
}

// DeleteCluster is Delete without force.
func (r *Runner) DeleteCluster(ctx context.Context, name string) error {
	_, err := r.Delete(ctx, &api.DeleteClusterRequest{Name: name})
	return err
}

// Delete deletes a cluster that has no guests. It keeps the checkpoints, so it drains the newest transient one.
func (r *Runner) Delete(ctx context.Context, req *api.DeleteClusterRequest) (*api.DeleteClusterReply, error) {
	reply, about := &api.DeleteClusterReply{}, &api.Operation{Kind: history.Delete, Cluster: req.GetName()}
	return reply, r.History.Run(ctx, about, func(ctx context.Context) (_ history.Result, err error) {
		reply.Dropped, err = r.delete(ctx, req.GetName(), req.GetForce())
		return history.Result{}, err
	})
}

func (r *Runner) delete(ctx context.Context, name string, force bool) (dropped []string, err error) {
	// Check before the claim, so that an automatic checkpoint does not give way in vain, and again
	// when the state cannot change any more.
	if err := r.checkDeletable(ctx, name); err != nil {
		return nil, err
	}
	undrained := r.drainLast(ctx, name, force, quiet)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	release, err := r.Term.Claim(ctx, name, term.Work{Text: "delete"})
	if err != nil {
		return nil, err
	}
	defer release()
	if err := r.checkDeletable(ctx, name); err != nil {
		return nil, err
	}
	if dropped, err = r.leaveTiers(ctx, name, force, undrained); err != nil {
		return nil, err
	}
	err = r.Term.Surely(ctx, func(ctx context.Context) error { return r.Store.DeleteCluster(ctx, r.Term.Fence(), name) })
	if err != nil {
		return nil, fmt.Errorf("delete cluster %s: %w", name, err)
	}
	r.Logger.Info("cluster deleted", "cluster", name)
	return dropped, nil
}

// checkDeletable refuses to delete a cluster that has guests.
func (r *Runner) checkDeletable(ctx context.Context, name string) error {
	c, err := r.Store.Cluster(ctx, name)
	if err != nil {
		return err
	}
	if err := life.MayDelete(c); err != nil || !life.HasRemains(c) {
		return err
	}
	seen, err := r.Nodes.Inventory(ctx)
	if err != nil {
		return err
	}
	for _, g := range seen.Guests(name) {
		return fault.New(fault.Busy, "cluster %s is broken and guest %s is still on node %s; stop the cluster first",
			name, g.GetName(), g.GetNode())
	}
	return nil
}
