package inventory

import (
	"time"

	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Watch keeps track of lost nodes until the term ends, and logs each node that is lost.
func (r *Registry) Watch() {
	ticker := time.NewTicker(min(time.Second, r.cfg.LeaseTTL/4))
	defer ticker.Stop()
	for {
		asked := time.Now()
		infos, err := r.cfg.Store.Nodes(r.cfg.Term.Context())
		if err == nil && time.Since(r.begun) > r.cfg.LeaseTTL {
			r.noteLost(infos, asked)
		}
		select {
		case <-ticker.C:
		case <-r.cfg.Term.Context().Done():
			return
		}
	}
}

// noteLost records the nodes whose lease had expired at the time asked, unless they have
// registered since. A new term first waits for one lease, so that every node has had time to
// register.
func (r *Registry) noteLost(infos []*api.NodeInfo, asked time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, info := range infos {
		name, seen := info.GetName(), time.Unix(0, info.GetLastSeenUnixNs())
		if _, was := r.lost[name]; !was && !info.GetAlive() && r.heard[name].Before(asked) {
			r.lost[name] = seen
			r.cfg.Logger.Warn("node is lost: its agent no longer registers", "node", name,
				"last-seen", seen.UTC().Format(time.RFC3339), "guests", len(info.GetGuests()))
		}
	}
}

// noteAlive records that a node has registered. It must stop counting as lost at once, because the
// next command sees its lease and uses it.
func (r *Registry) noteAlive(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.heard[name] = time.Now()
	if _, was := r.lost[name]; was {
		delete(r.lost, name)
		r.cfg.Logger.Info("node is back", "node", name)
	}
}

// Lost returns the reason why a node is believed dead, or nil.
func (r *Registry) Lost(name string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	seen, lost := r.lost[name]
	if !lost {
		return nil
	}
	return fault.New(fault.Unavailable, "node %s is lost: not heard from since %s", name, seen.UTC().Format(time.RFC3339))
}
