package operation

import (
	"context"

	"fermata/coordinator/assign"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// keepMachines gives a cluster the machine types and CPU models of its newest checkpoint, where its specification
// leaves them open. A cluster that is created again can then still be restarted. It reports whether it could read the
// repository.
func (r *Runner) keepMachines(ctx context.Context, s *spec.Spec) bool {
	if !assign.Unsettled(s) {
		return true
	}
	saved, err := r.Archive.NewestSpec(ctx, s.Name)
	if err != nil {
		r.Logger.Warn("cannot look for the machines of earlier checkpoints", "cluster", s.Name, "error", err)
		return false
	}
	if earlier, err := spec.Decode("checkpoint", saved); err == nil { // otherwise there is nothing to restart from
		s.KeepMachines(earlier)
	}
	return true
}

// settle completes a specification that its creation has left open, and returns the canonical form.
func (s *start) settle(ctx context.Context, guests *spec.Spec, w assign.Wishes) ([]byte, error) {
	if w.Job == nil { // a job boots only if it has no checkpoints, or has given them up
		s.keepMachines(ctx, guests)
	}
	var nodes []*api.NodeInfo
	for _, v := range s.up.Seen.Usable() {
		nodes = append(nodes, v.Info)
	}
	if err := assign.Settle(guests, nodes, w); err != nil {
		return nil, err
	}
	return guests.Encode()
}

// possibleNodes returns the nodes on which the guests may ever run. The inventory of a job has only its present ones.
func (s *start) possibleNodes() (nodes []*api.NodeInfo) {
	for _, v := range s.up.Seen.Usable() {
		nodes = append(nodes, v.Info)
	}
	if store.IsJobCluster(s.cluster) {
		for _, r := range s.Nodes.Reports() { // a lost node may only be saving power
			if s.up.Seen.Find(r.Node.GetName()) == nil {
				nodes = append(nodes, r.Node)
			}
		}
	}
	return nodes
}
