// Package access logs in to guests through the coordinator, runs commands in them, and copies files. It speaks ssh
// and sftp itself, so the keys of a cluster stay in memory. Package cluster has the commands that use it.
package access

import (
	"context"
	"slices"
	"strings"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

// maxNamed is more guests than a cluster has.
const maxNamed = 4096

// LargerDisk is the hint for a guest whose disk is full.
const LargerDisk = "delete files in the guest, or move to a larger disk: " +
	"fermata image save, then fermata up --disk-size (see fermata up --help, also for containers)"

// Guest names a guest.
type Guest struct{ Cluster, Name string }

// String returns CLUSTER/GUEST.
func (g Guest) String() string { return g.Cluster + "/" + g.Name }

// Selection is some guests of a cluster, as the command line names them.
type Selection struct {
	User    string // empty: the cluster's own
	Cluster string
	Names   []string // empty: all
}

// ParseSelection reads [USER@]CLUSTER[/GUESTS], where GUESTS is a list such as g1,g[4-7]. It also reads
// [USER@]GUEST.CLUSTER, because rsync and scp take a host with a slash for a local path.
func ParseSelection(s string) (Selection, error) {
	var sel Selection
	rest := strings.TrimSpace(s)
	if at := strings.LastIndexByte(rest, '@'); at > 0 {
		sel.User, rest = rest[:at], rest[at+1:]
	}
	cluster, list, named := strings.Cut(rest, "/")
	if !named {
		if before, after, dotted := strings.Cut(rest, "."); dotted {
			list, cluster, named = before, after, true
		}
	}
	names, err := typed.Hosts(list, maxNamed)
	if err != nil {
		return Selection{}, fault.Wrap(fault.Invalid, err, "guests of %q", s)
	}
	if cluster == "" || named && len(names) == 0 {
		return Selection{}, fault.New(fault.Invalid, "%q: want CLUSTER or CLUSTER/GUEST, such as sim/g1", s)
	}
	sel.Cluster, sel.Names = cluster, names
	return sel, nil
}

// Guests returns the selected guests, each once. It asks the coordinator unless exactly one is named.
func (s Selection) Guests(ctx context.Context, op api.OperatorClient) ([]Guest, error) {
	if len(s.Names) == 1 {
		return []Guest{{s.Cluster, s.Names[0]}}, nil
	}
	c, err := op.GetCluster(ctx, &api.GetClusterRequest{Name: s.Cluster})
	if err != nil {
		return nil, err
	}
	var names []string
	var guests []Guest
	for _, g := range c.GetGuests() {
		names = append(names, g.GetName())
		if len(s.Names) == 0 || slices.Contains(s.Names, g.GetName()) {
			guests = append(guests, Guest{s.Cluster, g.GetName()})
		}
	}
	for _, name := range s.Names {
		if !slices.Contains(names, name) {
			return nil, fault.WithHint(fault.New(fault.NotFound, "cluster %s has no guest %s", s.Cluster, name),
				text.DidYouMean(name, names))
		}
	}
	if len(guests) == 0 {
		return nil, fault.New(fault.Invalid, "cluster %s has no guests: %s", s.Cluster, c.GetReason())
	}
	return guests, nil
}

// One returns the guest that is named, or the first of the cluster if none is.
func (s Selection) One(ctx context.Context, op api.OperatorClient) (Guest, error) {
	if len(s.Names) > 1 {
		return Guest{}, fault.New(fault.Invalid, "name one guest, not %d", len(s.Names))
	}
	guests, err := s.Guests(ctx, op)
	if err != nil {
		return Guest{}, err
	}
	return guests[0], nil
}

// Guests returns all guests of a cluster, in the order of its specification.
func Guests(ctx context.Context, op api.OperatorClient, cluster string) ([]Guest, error) {
	return Selection{Cluster: cluster}.Guests(ctx, op)
}
