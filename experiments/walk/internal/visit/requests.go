package visit

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/grpc"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
	"fermata/protocol/api"
	"fermata/protocol/client"
	"fermata/protocol/fault"
)

type events = grpc.ServerStreamingClient[api.Event]

// ask makes one call of the coordinator, over a connection of its own.
func ask[Request, Reply any](a *Walk,
	call func(api.OperatorClient, context.Context, Request, ...grpc.CallOption) (Reply, error), req Request,
) (reply Reply, _ error) {
	ctx, cancel := context.WithTimeout(a.Ctx, a.Patience)
	defer cancel()
	c, err := a.Rig.Dial(ctx)
	if err != nil {
		return reply, err
	}
	defer c.Close()
	return call(c.Operator(), ctx, req)
}

// request sends the same request for an operation each time that it is called.
type request func() (*api.Event, error)

func newRequest[R any](a *Walk, call func(api.OperatorClient, context.Context, R, ...grpc.CallOption) (events, error),
	req R,
) request {
	toEnd := func(c api.OperatorClient, ctx context.Context, req R, _ ...grpc.CallOption) (*api.Event, error) {
		stream, err := call(c, ctx, req)
		if err != nil {
			return nil, err
		}
		return client.Result(stream, func(*api.Event) {})
	}
	return func() (*api.Event, error) {
		result, err := ask(a, toEnd, req)
		a.Log("  %T %v: %v", req, req, err)
		return result, err
	}
}

// insist sends a request until it succeeds, unless it fails for a cause that does not pass.
func (a *Walk) insist(send request) (result *api.Event, s model.Span, err error) {
	s.From = time.Now()
	err = a.Await(a.Ctx, model.FailedStep, func() (err error) {
		result, err = send()
		if err != nil && !a.MayPass(&excuse.Refusal{Status: fault.ClassOf(err).ExitCode()}) {
			return model.FailedStep.Found("a request for cluster %s has failed: %v", a.Cluster, err)
		}
		return err
	})
	s.To = time.Now()
	return result, s, err
}

// Repeat sends requests with IDs twice, and once more when the cluster has moved on. The model learns only of the first
// time, so it finds a guest that a repetition has stopped, booted or taken back.
func Repeat(a *Walk) error {
	return a.Visit(a.NewVisitor(Prefix), func(v *Walk) error {
		name := v.Cluster
		take := func(r *api.CheckpointRequest) request {
			r.Cluster, r.RequestId = name, v.NewName("r")
			return newRequest(v, api.OperatorClient.TakeCheckpoint, r)
		}
		start := newRequest(v, api.OperatorClient.StartCluster, &api.StartClusterRequest{Name: name, RequestId: name})
		stop := newRequest(v, api.OperatorClient.StopCluster, &api.StopClusterRequest{Name: name, RequestId: name})
		restart := newRequest(v, api.OperatorClient.Restart, &api.RestartRequest{Cluster: name, RequestId: name})
		var repetitions []func() error
		for _, send := range []request{
			stop, start, take(&api.CheckpointRequest{}), take(&api.CheckpointRequest{ThenStop: true}), restart,
		} {
			again, err := v.sendTwice(send)
			if err != nil {
				return err
			}
			repetitions = append(repetitions, again)
		}
		return InTurn(append(repetitions, v.Question, v.sendWrongRequests, v.Question)...)
	})
}

// sendTwice checks that a repetition names the same checkpoint as the first answer. again repeats it once more.
func (a *Walk) sendTwice(send request) (again func() error, _ error) {
	first, span, err := a.insist(send)
	if err != nil {
		return nil, err
	}
	named := func(e *api.Event) string { return cmp.Or(e.GetCheckpoint().GetId(), e.GetRestart().GetCheckpointId()) }
	again = func() error {
		next, _, err := a.insist(send)
		if err == nil && named(next) != named(first) {
			return model.FailedStep.Found("a repeated request names %q, but the first %q", named(next), named(first))
		}
		return err
	}
	a.AllowStand(model.Leave{Span: span, Cluster: a.Cluster}, 0)
	switch k := first.GetCheckpoint(); {
	case k != nil:
		a.Turn.Taken = append(a.Turn.Taken,
			model.Checkpoint{ID: k.GetId(), Cluster: a.Cluster, Epoch: k.GetEpoch(), Cut: span})
		return again, again()
	case first.GetRestart() != nil:
		a.Turn.Restores = append(a.Turn.Restores,
			model.Restore{Span: span, Cluster: a.Cluster, Source: named(first), Done: true})
	case model.IsDown(first.GetCluster()):
		return again, again()
	default:
		a.NoteBoot(span, a.Guests...)
	}
	return again, InTurn(a.Question, again)
}

// sendWrongRequests makes mistakes that the command line would catch itself, or that need a second cluster.
func (a *Walk) sendWrongRequests() error {
	const unknown = 99
	name, id := a.Cluster, a.Turn.Taken[len(a.Turn.Taken)-1].ID
	branch := func(r *api.BranchRequest) request { return newRequest(a, api.OperatorClient.Branch, r) }
	restart := func(r *api.RestartRequest) request { return newRequest(a, api.OperatorClient.Restart, r) }
	take := func(r *api.CheckpointRequest) request { return newRequest(a, api.OperatorClient.TakeCheckpoint, r) }
	create := func(name string) request {
		return func() (*api.Event, error) {
			spec := "name: " + name + "\nguests: [{name: g1, memory: 16MiB, kernel: " + a.Rig.Path("kernel") + "}]"
			_, err := ask(a, api.OperatorClient.CreateCluster, &api.CreateClusterRequest{SpecYaml: []byte(spec)})
			return nil, err
		}
	}
	for i, wrong := range []struct {
		want fault.Class
		send request
	}{
		{fault.Invalid, create("job-1-a")}, {fault.Invalid, create("[")}, {fault.Exists, create(name)},
		{fault.Invalid, branch(&api.BranchRequest{CheckpointId: name, Name: "fresh"})},
		{fault.Invalid, branch(&api.BranchRequest{CheckpointId: id, Name: "fresh", Memory: unknown})},
		{fault.Exists, branch(&api.BranchRequest{CheckpointId: id, Name: a.Original})},
		{fault.Invalid, restart(&api.RestartRequest{Cluster: name, Rollback: true, From: "yesterday"})},
		{fault.Invalid, restart(&api.RestartRequest{Cluster: name, Rollback: true, Memory: unknown})},
		{fault.Invalid, take(&api.CheckpointRequest{Cluster: name, Mode: unknown})},
		{fault.Invalid, take(&api.CheckpointRequest{Cluster: name, ThenStop: true, Cut: api.Cut_CUT_COLOURED.Enum()})},
		{fault.Deadline, take(&api.CheckpointRequest{Cluster: name, FinishByUnixNs: 1})},
	} {
		if _, err := wrong.send(); fault.ClassOf(err) != wrong.want {
			return model.FailedStep.Found("wrong request %d has the result %v, want the class %s", i+1, err, wrong.want)
		}
	}
	return nil
}
