package injections

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/coordinator/nodeconn"
	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/injection"
	"fermata/protocol/text"
)

// callTime limits one call of a node. An injection makes at most three, and its caller waits for 30 s.
const callTime = 9 * time.Second

// incarnation is a cluster as it runs now.
type incarnation struct {
	store.Cluster
	layout
	fence   *api.Fence
	pool    *nodeconn.Pool
	injects map[string]*api.NodeInfo // its nodes whose agents know faults
}

// evasion says why some frames may evade a valid fault, or returns "".
func (inc incarnation) evasion(f *api.Fault) string {
	if injection.PlaceOf(f) != injection.Wire {
		return ""
	}
	guests := slices.Concat(f.GetGuests(), f.GetTo())
	if len(f.GetGuests()) == 0 || len(f.GetTo()) == 0 {
		guests, _ = inc.wired(f, inc.cards()) // split has reported the error
	}
	if host := []string{injection.Host}; inc.namesHost(f) {
		if slices.Equal(f.GetGuests(), host) || slices.Equal(f.GetTo(), host) {
			return "" // its frames stay on one node
		}
		guests = slices.DeleteFunc(guests, func(g string) bool { return g == injection.Host })
	}
	nodes := map[string]bool{}
	for _, g := range guests {
		nodes[inc.nodes[g]] = true
	}
	for _, node := range slices.Sorted(maps.Keys(nodes)) {
		if len(nodes) > 1 && !slices.Contains(inc.injects[node].GetFeatures(), api.FeatureSignedFrames) {
			return fmt.Sprintf("frames with a foreign source address may evade it until node %s is upgraded", node)
		}
	}
	return ""
}

// ask calls all nodes at once, and returns their answers and errors in the same order.
func ask[T proto.Message](
	ctx context.Context, inc incarnation, nodes []string, call func(context.Context, string, api.NodeClient) (T, error),
) ([]T, []error) {
	answers, errs := make([]T, len(nodes)), make([]error, len(nodes))
	var all sync.WaitGroup
	for i, node := range nodes {
		all.Go(func() {
			client, err := inc.pool.Client(node, inc.injects[node].GetAddress())
			if err == nil {
				answers[i], err = nodeconn.Ask(ctx, callTime, func(ctx context.Context) (T, error) {
					return call(ctx, node, client)
				})
			}
			if err != nil {
				errs[i] = fmt.Errorf("node %s: %w", node, err)
			}
		})
	}
	all.Wait()
	return answers, errs
}

// read asks nodes for their faults, after they have undone some.
func (inc incarnation) read(ctx context.Context, nodes, undo []string) ([]*api.ReadFaultsReply, []error) {
	req := &api.ReadFaultsRequest{Fence: inc.fence, Cluster: inc.Name, Undo: undo}
	return ask(ctx, inc, nodes, func(ctx context.Context, _ string, c api.NodeClient) (*api.ReadFaultsReply, error) {
		return c.ReadFaults(ctx, req)
	})
}

// list returns the faults that the nodes have, after they have undone some.
//
// On error: the list has what the other nodes have answered.
func (inc incarnation) list(ctx context.Context, undo []string) (*api.Injections, error) {
	nodes := slices.Sorted(maps.Keys(inc.injects))
	replies, errs := inc.read(ctx, nodes, undo)
	all, states := &api.Injections{}, map[string][]*api.FaultState{}
	for i, reply := range replies {
		if errs[i] != nil {
			all.Silent = append(all.Silent, text.OneLine(errs[i]))
		}
		for _, s := range reply.GetFaults() {
			states[s.GetId()] = append(states[s.GetId()], s)
		}
	}
	for _, parts := range states {
		one := inc.merge(parts[0].GetWhole(), parts)
		if len(all.Silent) > 0 {
			acting, _ := inc.split(one.GetFault()) // it was valid for the same incarnation
			for i, node := range nodes {
				if errs[i] != nil && acting[node] != nil {
					one.Unknown = append(one.Unknown, text.OneLine(errs[i]))
				}
			}
		}
		all.Injections = append(all.Injections, one)
	}
	slices.SortFunc(all.Injections, func(a, b *api.Injection) int {
		return cmp.Or(cmp.Compare(a.GetBegunUnixNs(), b.GetBegunUnixNs()), cmp.Compare(a.GetId(), b.GetId()))
	})
	return all, errors.Join(errs...)
}

// merge returns a copy of whole with its links, and with the sum of its parts.
func (l layout) merge(whole *api.Injection, parts []*api.FaultState) *api.Injection {
	sum := &api.Injection{}
	proto.Merge(sum, whole)
	if f := sum.GetFault(); f.GetKind() == injection.Partition {
		wired, _ := l.wired(f, l.cards()) // split has reported both errors
		sum.Links, _ = injection.Links(f, wired)
	}
	for _, p := range parts {
		sum.Active, sum.Hits = sum.Active || p.GetActive(), sum.Hits+p.GetHits()
		sum.Details = append(sum.Details, p.GetDetails()...)
		sum.Failures = append(sum.Failures, failuresOf(p)...)
		sum.Shortfalls = append(sum.Shortfalls, p.GetShortfalls()...)
		sum.LostWrites, sum.Unflushed = sum.LostWrites+p.GetLostWrites(), append(sum.Unflushed, p.GetUnflushed()...)
		for guest, hits := range p.GetGuestHits() {
			if sum.GuestHits == nil {
				sum.GuestHits = map[string]uint64{}
			}
			sum.GuestHits[guest] += hits
		}
	}
	if slices.ContainsFunc(parts, func(p *api.FaultState) bool { return p.GetHits() > 0 && len(p.GetGuestHits()) == 0 }) {
		sum.GuestHits = nil // an older agent does not say
	}
	return sum
}

// failuresOf returns the failures of a part. Older agents have them only among the details.
func failuresOf(p *api.FaultState) []string {
	if len(p.GetFailures()) > 0 {
		return p.GetFailures()
	}
	var failures []string
	for _, detail := range p.GetDetails() {
		if why, failed := strings.CutPrefix(detail, "failed: "); failed || why == "it has ended with the data plane" {
			failures = append(failures, why)
		}
	}
	return failures
}
