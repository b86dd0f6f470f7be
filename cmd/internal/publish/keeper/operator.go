package keeper

import (
	"context"
	"slices"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/publish"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/view"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// Operator does what commands have to do about ports. Its methods without an error follow work that has
// succeeded, and so only warn.
type Operator struct {
	Env    *app.Env
	Remote remote.Options
}

func (o Operator) keeper(cluster string) Keeper {
	target, _ := o.Remote.Resolve(o.Env.Getenv) // the command has connected to it
	return Of(target, cluster)
}

// Reserve opens the ports of a cluster that is about to start. The caller must close them, even after Keep.
func (o Operator) Reserve(ctx context.Context, c *api.Cluster) (*publish.Sockets, error) {
	ports, err := portsOf(c)
	if err == nil && len(ports) > 0 {
		err = o.keeper(c.GetName()).End(ctx) // it may not have noticed the end of an earlier cluster yet
	}
	if err != nil {
		return nil, err
	}
	return publish.Listen(ctx, ports)
}

// Keep gives reserved ports to a keeper, once their cluster runs.
func (o Operator) Keep(ctx context.Context, c *api.Cluster, reserved *publish.Sockets) error {
	if len(reserved.Ports) == 0 {
		return nil
	}
	return o.keeper(c.GetName()).start(ctx, c, reserved)
}

// open starts a keeper, unless the cluster has one, or has no ports.
func (o Operator) open(ctx context.Context, c *api.Cluster) error {
	if s, err := o.status(ctx, c); err != nil || s.PID != 0 {
		return err
	}
	reserved, err := o.Reserve(ctx, c)
	if err != nil {
		return err
	}
	defer reserved.Close()
	if isStopped(c) && len(reserved.Ports) > 0 {
		return fault.WithHint(fault.New(fault.Invalid, "cluster %s is stopped", c.GetName()), "start or restart it")
	}
	return o.Keep(ctx, c, reserved)
}

// status ignores a keeper that has other ports than the cluster.
func (o Operator) status(ctx context.Context, c *api.Cluster) (status, error) {
	wanted, err := portsOf(c)
	if err != nil || len(wanted) == 0 {
		return status{}, err
	}
	s, err := o.keeper(c.GetName()).ask(ctx, askStatus)
	if !s.serves(c) {
		return status{}, err
	}
	return s, err
}

// Open returns the ports that a cluster has open on this machine.
func (o Operator) Open(ctx context.Context, c *api.Cluster) []view.Port {
	s, err := o.status(ctx, c)
	o.warn(err)
	return shown(s.Ports)
}

// Started opens the ports of a cluster if they are the operator's own, and returns those that are open.
func (o Operator) Started(ctx context.Context, c *api.Cluster) []view.Port {
	if !isOwn(c) {
		return o.Open(ctx, c)
	}
	if err := o.open(ctx, c); err != nil {
		o.Env.Notice("warning: the ports are closed until \"fermata cluster ports %s --open\" succeeds: %s",
			c.GetName(), text.Shown(text.OneLine(err)))
		return nil
	}
	return o.Open(ctx, c)
}

// Restarted is Started after a restart. A rollback leaves closed ports closed. A cluster without containers is spared
// the call to the coordinator.
func (o Operator) Restarted(
	ctx context.Context, op api.OperatorClient, req *api.RestartRequest, r *api.RestartReport,
) []view.Port {
	s, err := o.keeper(req.GetCluster()).ask(ctx, askStatus)
	containers := slices.ContainsFunc(r.GetPlan(), func(a *api.Assignment) bool {
		return slices.ContainsFunc(a.GetDisks(), func(d *api.DiskReport) bool { return d.GetName() == spec.ChangesDisk })
	})
	if o.warn(err); req.GetDryRun() || s.PID == 0 && (req.GetRollback() || !containers) {
		return nil
	}
	c, err := op.GetCluster(ctx, &api.GetClusterRequest{Name: req.GetCluster()})
	if o.warn(err); err != nil {
		return nil
	}
	return o.Started(ctx, c)
}

// Stopped closes the ports of a cluster, sooner than its keeper would.
func (o Operator) Stopped(ctx context.Context, cluster string) { o.warn(o.keeper(cluster).End(ctx)) }

// Close closes the ports of a cluster. It needs no coordinator that answers.
func (o Operator) Close(ctx context.Context, cluster string) error {
	target, err := o.Remote.Resolve(o.Env.Getenv)
	if err != nil {
		return err
	}
	return Of(target, cluster).End(ctx)
}

// Show describes the keeper of a cluster. With opens, it first starts one if there is none.
func (o Operator) Show(ctx context.Context, op api.OperatorClient, cluster string, opens bool) (view.Ports, error) {
	c, err := op.GetCluster(ctx, &api.GetClusterRequest{Name: cluster})
	if err == nil && opens {
		err = o.open(ctx, c)
	}
	if err != nil {
		return view.Ports{}, err
	}
	s, err := o.status(ctx, c)
	return view.Ports{Cluster: cluster, PID: s.PID, Ports: shown(s.Ports), LastFailure: s.Failure}, err
}

func (o Operator) warn(err error) {
	if err != nil {
		o.Env.Notice("warning: published ports: %s", text.Shown(text.OneLine(err)))
	}
}

func shown(ports []publish.Port) []view.Port {
	all := make([]view.Port, len(ports))
	for i, p := range ports {
		all[i] = view.Port{
			Guest: p.Guest, Service: p.Service, Local: p.Local(), Published: p.Published, Port: p.Target, Protocol: p.Protocol,
		}
	}
	return all
}
