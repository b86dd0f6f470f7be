package guest

import (
	"fermata/nodeagent/hooks"
	"fermata/nodeagent/journal"
)

// OpenHooks sets g.Hooks. quiesced is that field of the guest's record in the journal.
//
// Preconditions: the guest has its machine, and is not complete yet.
func (h *Host) OpenHooks(g *Guest, quiesced bool) {
	g.Hooks = hooks.New(hooks.Config{
		Spec: g.Spec.GetHooks(), Agent: g.Machine.DialAgent, Log: h.Log.With("cluster", g.Cluster, "guest", g.Spec.Name),
		Journal: func(quiesced bool) error {
			return h.Journal.UpdateGuest(g.Cluster, g.Spec.Name, func(rec *journal.Guest) { rec.Quiesced = quiesced })
		},
	}, quiesced)
}

// CloseHooks ends the work of g.Hooks, if the guest has got that far. It is idempotent.
func (g *Guest) CloseHooks() {
	if g.Hooks != nil {
		g.Hooks.Close()
	}
}
