package access

import (
	"context"
	"slices"

	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// specified returns the specification of a guest's cluster, and the guest's part of it. It returns nil if this program
// cannot read that, so the checks that use it leave the decision to the daemons.
func (g Guest) specified(c *api.Cluster) (*spec.Spec, spec.Guest) {
	if s, err := spec.Stored(g.Cluster, c.GetSpecYaml()); err == nil {
		if i := slices.IndexFunc(s.Guests, func(in spec.Guest) bool { return in.Name == g.Name }); i >= 0 {
			return s, s.Guests[i]
		}
	}
	return nil, spec.Guest{}
}

func (g Guest) lacksGateway(ctx context.Context, op api.OperatorClient) bool {
	c, _ := op.GetCluster(ctx, &api.GetClusterRequest{Name: g.Cluster}) // the next call fails, too
	s, guest := g.specified(c)
	return s != nil && !s.HasGateway(guest)
}

// CheckDisk returns an error if c shows that the guest lacks a disk. Without a name, any disk will do.
func (g Guest) CheckDisk(c *api.Cluster, name string) error {
	s, guest := g.specified(c)
	switch {
	case s == nil || guest.Adopt != "": // only the checkpoint tells the disks of an adopted one
	case len(guest.Disks) == 0:
		return fault.New(fault.NotFound, "guest %s has no disks", g.Name)
	case name != "" && !slices.ContainsFunc(guest.Disks, func(d spec.Disk) bool { return d.Name == name }):
		return fault.WithHint(fault.New(fault.NotFound, "guest %s has no disk %s", g.Name, name),
			"see fermata cluster show "+g.Cluster+" -o yaml")
	}
	return nil
}
