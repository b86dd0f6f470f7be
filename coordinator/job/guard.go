package job

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"fermata/coordinator/deploy"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/operation"
	"fermata/coordinator/record"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// Guard restricts the certificate of a job to the cluster that the job has now. Every coordinator has one,
// whether it leads or not.
type Guard struct {
	Store    store.Store
	Deployer *deploy.Deployer
}

// Calls reports whether a job has made the call that ctx belongs to.
func Calls(ctx context.Context) bool {
	p, err := identity.PeerFromContext(ctx)
	return err == nil && p.Role == identity.RoleJob
}

// Unary is the guard's interceptor for calls with one answer.
func (g Guard) Unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	ctx, err := g.admit(ctx, req)
	if err != nil {
		return nil, err
	}
	reply, err := handler(ctx, req)
	if c, isJob := concealerOf(ctx); isJob {
		return c.reply(reply), c.err(err)
	}
	return reply, err
}

// concealerOf returns the concealer for a call, and reports whether a job has made it.
func concealerOf(ctx context.Context) (concealer, bool) {
	p, err := identity.PeerFromContext(ctx)
	if err != nil || p.Role != identity.RoleJob {
		return concealer{}, false
	}
	uid, _, _ := p.Job() // admit refuses a caller without one
	return concealer{uid: uid}, true
}

// Stream is the guard's interceptor for streams. Their first request decides; later ones only carry data.
func (g Guard) Stream(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	c, isJob := concealerOf(stream.Context())
	if !isJob {
		return handler(srv, stream)
	}
	s := &guardedStream{ServerStream: stream, guard: g, ctx: stream.Context(), conceal: c}
	err := handler(srv, s)
	return s.conceal.err(err)
}

type guardedStream struct {
	grpc.ServerStream
	guard Guard
	ctx   context.Context

	admitted bool // the first request has passed

	conceal concealer // immutable once the request has arrived
}

func (s *guardedStream) Context() context.Context { return s.ctx }

func (s *guardedStream) RecvMsg(req any) (err error) {
	if err = s.ServerStream.RecvMsg(req); err == nil && !s.admitted {
		s.ctx, err = s.guard.admit(s.ctx, req)
		s.admitted = err == nil
	}
	if begin, begins := req.(*api.BeginAttemptRequest); begins {
		s.conceal.known = begin.GetSpecYaml()
	}
	return err
}

func (s *guardedStream) SendMsg(reply any) error {
	return s.ServerStream.SendMsg(s.conceal.reply(reply))
}

// admit refuses a request that its caller may not make. Operations in the returned context check that again when
// they have claimed the cluster.
func (g Guard) admit(ctx context.Context, req any) (context.Context, error) {
	if !Calls(ctx) {
		return ctx, nil
	}
	var cluster string
	switch r := req.(type) {
	case *api.BeginAttemptRequest, *api.EndAttemptRequest, *api.ListClustersRequest, *api.ListNodesRequest:
		return ctx, nil // their handlers know jobs
	case *api.GetClusterRequest:
		cluster = r.GetName()
	case *api.AttachRequest:
		cluster = r.GetTarget().GetCluster()
	case *api.GetCheckpointRequest:
		cluster, _, _ = record.ParseID(r.GetId()) // no cluster has the empty name
	case *api.DrainCheckpointRequest,
		*api.CheckpointRequest, *api.CancelCheckpointRequest, *api.ListCheckpointsRequest, *api.RestartRequest,
		*api.SetScheduleRequest, *api.ConsoleRequest, *api.TraceRequest, *api.ReadHistoryRequest,
		*api.ScreenshotRequest:
		cluster = r.(interface{ GetCluster() string }).GetCluster()
	default:
		return ctx, fault.New(fault.Denied, "a job may not make this call; only operators may")
	}
	var holder store.Job // a job must not learn whether another cluster exists
	if store.CheckName("cluster", cluster) == nil {
		c, err := g.Store.Outline(ctx, cluster)
		if err != nil && !errors.Is(err, store.ErrNotFound) {
			return ctx, err
		}
		holder = c.Job
	}
	caller, err := g.caller(ctx, holder.API())
	if err != nil {
		return ctx, err
	}
	check := life.HeldBy(caller)
	return operation.Provided(ctx, check), check(holder)
}

// caller returns the attempt that has made a call. A certificate is valid only while the node that has issued it
// reports an attempt of its job. caller asks that node, unless it has registered the attempt likely.
func (g Guard) caller(ctx context.Context, likely *api.Job) (*api.Job, error) {
	p, err := identity.PeerFromContext(ctx)
	j := &api.Job{}
	if err == nil {
		j.Uid, j.Id, err = p.Job()
	}
	if err != nil {
		return nil, fault.Wrap(fault.Denied, err, "only jobs may make this call")
	}
	info, err := g.Store.Node(ctx, p.Node)
	if errors.Is(err, store.ErrNotFound) {
		return nil, fault.New(fault.Unavailable, "the agent of node %s has never registered", p.Node)
	}
	if err != nil {
		return nil, err
	}
	if j.Same(likely) && info.GetAlive() && info.Hosts(likely) {
		return likely, nil
	}
	if info, err = g.Deployer.Status(ctx, deploy.NodeOf(info)); err != nil {
		return nil, fault.Wrap(fault.Unavailable, err, "confirm %s", j.Text())
	}
	if j.Attempt = info.Attempt(j); j.Attempt == 0 {
		return nil, fault.New(fault.Denied, "%s does not run a cluster on node %s", j.Text(), p.Node)
	}
	return j, nil
}

// Own returns the name of the calling job's cluster, or an empty string.
func (g Guard) Own(ctx context.Context) (string, error) {
	caller, err := g.caller(ctx, nil)
	if err != nil {
		return "", err
	}
	all, err := clustersOfUser(ctx, g.Store, caller.GetUid())
	for _, c := range all {
		if life.HeldBy(caller)(c.Job) == nil {
			return c.Name, nil
		}
	}
	return "", err
}
