package operatortest

import (
	"context"
	"slices"

	"fermata/protocol/api"
)

// injections returns a flip, and a partition that has ended.
func injections() []*api.Injection {
	return []*api.Injection{{
		Id: "bit", Cluster: "demo", BegunUnixNs: begun, By: "operator ada", Hits: 1,
		Fault:   &api.Fault{Kind: "flip", Guests: []string{"a"}, Seed: 1},
		Details: []string{"a: bit 3 of 0x1000"},
	}, {
		Id: "split", Cluster: "demo", BegunUnixNs: begun + 1e9, By: "operator ada", Hits: 42,
		Fault: &api.Fault{Kind: "partition", Guests: []string{"a"}, OneWay: true, ForMs: 1500, Seed: 2},
		Links: []*api.Link{{From: "a", To: "b"}},
	}}
}

// Inject returns the request's fault under the ID of the partition. It does not change the state.
func (s *Server) Inject(_ context.Context, r *api.InjectRequest) (*api.Injection, error) {
	made := injections()[1]
	made.Fault, made.Active, made.Hits = r.GetFault(), r.GetFault().GetForMs() > 0, 0
	if r.GetFault().GetKind() == "reset" && !r.GetDryRun() {
		made.Hits = 1
	}
	if r.GetFault().GetKind() != "partition" {
		made.Links = nil
	}
	return made, s.note(r)
}

// ListInjections returns two faults that have ended.
func (s *Server) ListInjections(_ context.Context, r *api.ListInjectionsRequest) (*api.Injections, error) {
	return &api.Injections{Injections: injections()}, s.note(r)
}

// ClearInjections returns those of the two that the request names.
func (s *Server) ClearInjections(_ context.Context, r *api.ClearInjectionsRequest) (*api.Injections, error) {
	return &api.Injections{Injections: slices.DeleteFunc(injections(), func(i *api.Injection) bool {
		return len(r.GetIds()) > 0 && !slices.Contains(r.GetIds(), i.GetId())
	})}, s.note(r)
}
