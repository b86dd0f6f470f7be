package web

import (
	"context"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/grpc"

	"fermata/coordinator/record"
	"fermata/protocol/api"
)

// operate runs an operation to its end, even if the browser leaves the page. Each form has a request ID, so sending
// it twice changes nothing more.
func operate[R any](ctx context.Context, call func(R, grpc.ServerStreamingServer[api.Event]) error, req R) (
	result *api.Event, err error,
) {
	err = call(req, sink[api.Event]{ctx: context.WithoutCancel(ctx), receive: func(e *api.Event) { result = e }})
	return result, err
}

func (s Site) takeCheckpoint(ctx context.Context, form url.Values) (*api.BrowseReply, error) {
	result, err := operate(ctx, s.Operator.TakeCheckpoint, &api.CheckpointRequest{
		Cluster: form.Get("cluster"), Label: strings.TrimSpace(form.Get("label")), RequestId: form.Get("request"),
	})
	if err != nil {
		return nil, err
	}
	return redirect("checkpoint", "id", result.GetCheckpoint().GetId()), nil
}

func (s Site) askRollback(ctx context.Context, form url.Values) (*api.BrowseReply, error) {
	return s.ask(ctx, "rollback", "Roll back to ", form.Get("id"))
}

func (s Site) askBranch(ctx context.Context, form url.Values) (*api.BrowseReply, error) {
	return s.ask(ctx, "branch", "Branch from ", form.Get("id"))
}

// ask shows what an action on a checkpoint will do, with the form that confirms it.
func (s Site) ask(ctx context.Context, page, title, id string) (*api.BrowseReply, error) {
	c, err := s.Operator.GetCheckpoint(ctx, &api.GetCheckpointRequest{Id: id})
	if err != nil {
		return nil, err
	}
	return render(s, page, title+id, c)
}

func (s Site) rollback(ctx context.Context, form url.Values) (*api.BrowseReply, error) {
	cluster, _, err := record.ParseID(form.Get("id"))
	if err != nil {
		return nil, err
	}
	result, err := operate(ctx, s.Operator.Restart, &api.RestartRequest{
		Cluster: cluster, From: form.Get("id"), Rollback: true, RequestId: form.Get("request"),
	})
	if err != nil {
		return nil, err
	}
	return s.restarted(cluster, result.GetRestart())
}

func (s Site) branch(ctx context.Context, form url.Values) (*api.BrowseReply, error) {
	name := strings.TrimSpace(form.Get("name"))
	result, err := operate(ctx, s.Operator.Branch, &api.BranchRequest{
		CheckpointId: form.Get("id"), Name: name, RequestId: form.Get("request"),
	})
	if err != nil {
		return nil, err
	}
	return s.restarted(name, result.GetRestart())
}

// restarted leads to the cluster, unless the operator has to read something first.
func (s Site) restarted(cluster string, r *api.RestartReport) (*api.BrowseReply, error) {
	if len(slices.Concat(r.GetWarnings(), r.GetNotEnded(), r.GetMemoryMissing(), r.GetFirmwareReplaced())) == 0 {
		return redirect("cluster", "name", cluster), nil
	}
	return render(s, "restarted", cluster, r)
}
