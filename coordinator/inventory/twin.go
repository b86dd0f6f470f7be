package inventory

import (
	"context"
	"time"

	"fermata/coordinator/deploy"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// twinBudget bounds the query whether the previously registered agent is still alive. The
// registering agent waits for the result.
const twinBudget = time.Second

// checkTwin refuses to register an agent while another agent with the same node name
// answers: two agents with one certificate would take turns at being the node. After a
// restart, here or elsewhere, an agent finds nobody at the old address, or itself.
func (r *Registry) checkTwin(ctx context.Context, info *api.NodeInfo) error {
	name, incarnation := info.GetName(), info.GetIncarnation()
	r.mu.Lock()
	same := r.incarnations[name] == incarnation
	r.mu.Unlock()
	if same || incarnation == "" {
		return nil
	}
	first, err := r.cfg.Store.Node(ctx, name)
	switch {
	case fault.ClassOf(err) == fault.NotFound:
		return nil
	case err != nil:
		return err
	case !first.GetAlive(), first.GetIncarnation() == "", first.GetIncarnation() == incarnation:
		return nil
	}
	asking, cancel := context.WithTimeout(ctx, twinBudget)
	defer cancel()
	there, err := r.cfg.Deployer.Status(asking, deploy.NodeOf(first))
	if err != nil || there.GetIncarnation() != first.GetIncarnation() {
		return ctx.Err()
	}
	r.cfg.Logger.Warn("refused a second agent with the name of a node", "node", name, "first", first.GetAddress(), "second", info.GetAddress())
	return fault.New(fault.Exists, "register node %s: another agent with this name answers at %s; each node needs a name and a certificate of its own (fermata certs issue --role agent --name NAME)",
		name, first.GetAddress())
}
