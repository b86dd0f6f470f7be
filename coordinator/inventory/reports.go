package inventory

import (
	"time"

	"fermata/protocol/api"
)

// Report is what the leader has last heard from a node.
type Report struct {
	Node  *api.NodeInfo // must not be changed
	Heard time.Time     // the beginning of the term, if the node has not registered since
	Lost  bool
}

// Reports returns those of all nodes, in no order. It does not read the store.
func (r *Registry) Reports() []Report {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := make([]Report, 0, len(r.reported))
	for name, info := range r.reported {
		heard, registered := r.heard[name]
		if !registered {
			heard = r.begun
		}
		_, lost := r.lost[name]
		all = append(all, Report{Node: info, Heard: heard, Lost: lost})
	}
	return all
}

// Reported returns the latest registrations of those of the named nodes that have one. They must not be changed.
func (r *Registry) Reported(names []string) (infos []*api.NodeInfo) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range names {
		if info := r.reported[name]; info != nil {
			infos = append(infos, info)
		}
	}
	return infos
}
