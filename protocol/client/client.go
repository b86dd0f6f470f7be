package client

import (
	"context"
	"strings"

	"google.golang.org/grpc"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Client is a connection to the leading coordinator. If that breaks, the client looks for the next leader. It repeats
// a start, stop, checkpoint, restart or branch that was under way, and the work is done only once.
//
// These five take as long as their context allows. Other requests that have one answer are limited to 30 s, unless
// their context has a deadline.
//
// Concurrency: any goroutine may call any method.
type Client struct {
	op operator
}

// Dial connects to the leading coordinator. If there are several addresses, Dial tries them for up to 20 s, until the
// leader answers. If there is one, Dial returns at once, and the first call reports whether a coordinator listens.
func Dial(ctx context.Context, config Config) (*Client, error) {
	l, err := dialLeader(ctx, config)
	if err != nil {
		return nil, err
	}
	return &Client{operator{api.NewOperatorClient(l), l}}, nil
}

// Close ends the connection and every call on it. Guests keep running, and faults last until their time is up.
func (c *Client) Close() error { return c.op.leader.close() }

// Operator gives access to all calls of the coordinator, with all their options and their progress. See Result.
func (c *Client) Operator() api.OperatorClient { return c.op }

// Create registers a cluster without starting it. The specification is YAML, and its paths must be absolute.
func (c *Client) Create(ctx context.Context, spec []byte) (*api.Cluster, error) {
	return c.op.CreateCluster(ctx, &api.CreateClusterRequest{SpecYaml: spec})
}

// Start boots the guests of a stopped cluster. It returns when they run, and does not wait for their systems.
func (c *Client) Start(ctx context.Context, cluster string) (*api.Cluster, error) {
	return await(ctx, c.op.StartCluster, &api.StartClusterRequest{Name: cluster}, (*api.Event).GetCluster)
}

// Stop ends the guests of a cluster.
func (c *Client) Stop(ctx context.Context, cluster string) (*api.Cluster, error) {
	return await(ctx, c.op.StopCluster, &api.StopClusterRequest{Name: cluster}, (*api.Event).GetCluster)
}

// Delete deletes a stopped cluster. It keeps the checkpoints, so it fails if the newest transient one cannot be
// drained in the time that the call has.
func (c *Client) Delete(ctx context.Context, cluster string) error {
	_, err := c.op.DeleteCluster(ctx, &api.DeleteClusterRequest{Name: cluster})
	return err
}

// ForceDelete is Delete, but gives up the transient checkpoints that are not drained within 20 s, and returns their
// IDs.
func (c *Client) ForceDelete(ctx context.Context, cluster string) (dropped []string, err error) {
	reply, err := c.op.DeleteCluster(ctx, &api.DeleteClusterRequest{Name: cluster, Force: true})
	return reply.GetDropped(), err
}

// Checkpoint takes a checkpoint, and returns when it is durable.
func (c *Client) Checkpoint(ctx context.Context, req *api.CheckpointRequest) (*api.Checkpoint, error) {
	return await(ctx, c.op.TakeCheckpoint, req, (*api.Event).GetCheckpoint)
}

// Drain makes the newest transient checkpoint of a cluster a stable one.
func (c *Client) Drain(ctx context.Context, cluster string) (*api.Checkpoint, error) {
	return await(ctx, c.op.DrainCheckpoint, &api.DrainCheckpointRequest{Cluster: cluster}, (*api.Event).GetCheckpoint)
}

// Rollback returns a cluster to its checkpoint with the ID CLUSTER@EPOCH, whether the cluster runs or not. Everything
// that its guests have done since is lost, and its faults end.
func (c *Client) Rollback(ctx context.Context, checkpoint string) (*api.RestartReport, error) {
	cluster, epoch, _ := strings.Cut(checkpoint, "@")
	if cluster == "" || epoch == "" {
		return nil, fault.New(fault.Invalid, "checkpoint %q: want CLUSTER@EPOCH", checkpoint)
	}
	return c.Restart(ctx, &api.RestartRequest{Cluster: cluster, From: checkpoint, Rollback: true})
}

// Restart restarts a cluster from a checkpoint. It rolls back a running cluster only if the request allows that.
func (c *Client) Restart(ctx context.Context, req *api.RestartRequest) (*api.RestartReport, error) {
	return await(ctx, c.op.Restart, req, (*api.Event).GetRestart)
}

// Branch starts a checkpoint as a new cluster, whether the original runs or not.
func (c *Client) Branch(ctx context.Context, req *api.BranchRequest) (*api.RestartReport, error) {
	return await(ctx, c.op.Branch, req, (*api.Event).GetRestart)
}

// Inject begins a fault in a running cluster, and returns without waiting for its end; see Wait. Package injection
// lists the kinds of faults.
func (c *Client) Inject(ctx context.Context, cluster string, f *api.Fault) (*api.Injection, error) {
	return c.op.Inject(ctx, &api.InjectRequest{Cluster: cluster, Fault: f})
}

// Injections returns the faults since the cluster was last started or rolled back, oldest first, with their hits.
// If nodes do not answer, it returns what the others know, and an error of class unavailable that names them.
func (c *Client) Injections(ctx context.Context, cluster string) ([]*api.Injection, error) {
	reply, err := c.op.ListInjections(ctx, &api.ListInjectionsRequest{Cluster: cluster})
	if silent := reply.GetSilent(); len(silent) > 0 {
		err = fault.New(fault.Unavailable, "faults or hits may be missing: %s", strings.Join(silent, "; "))
	}
	return reply.GetInjections(), err
}

// Clear undoes the faults with the IDs, or all faults if there is no ID. It returns them with their final hits.
func (c *Client) Clear(ctx context.Context, cluster string, ids ...string) ([]*api.Injection, error) {
	reply, err := c.op.ClearInjections(ctx, &api.ClearInjectionsRequest{Cluster: cluster, Ids: ids})
	return reply.GetInjections(), err
}

// await makes a call that streams events, and returns the part of its result that pick selects.
func await[Request, Report any](ctx context.Context,
	call func(context.Context, Request, ...grpc.CallOption) (events, error), req Request, pick func(*api.Event) *Report,
) (*Report, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := call(ctx, req)
	if err != nil {
		return nil, err
	}
	event, err := Result(stream, nil)
	if err != nil {
		return nil, err
	}
	_, _ = stream.Recv() // waits until the coordinator has finished the call; the result holds in any case
	report := pick(event)
	if report == nil {
		return nil, fault.New(fault.Unknown, "the coordinator answered with a result of type %T", event.GetResult())
	}
	return report, nil
}
