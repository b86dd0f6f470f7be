package status

import (
	"bytes"
	"sync"

	"fermata/coordinator/spec"
	"fermata/coordinator/store"
)

// Plan is what a Standing needs from the specification of a cluster.
type Plan struct {
	schedule   spec.Schedule
	unreadable error
	source     []byte
}

// Plans keeps the plans from one look at all clusters to the next, because decoding the specifications would take most
// of its time. Its zero value is ready, and nil keeps nothing.
//
// Concurrency: safe for use by several goroutines.
type Plans struct {
	mu   sync.Mutex
	last map[string]Plan // guarded by mu, but immutable itself
}

// Of returns the plans of all clusters by their names. The caller must not change them.
func (p *Plans) Of(all []store.Cluster) map[string]Plan {
	if p == nil {
		p = &Plans{}
	}
	p.mu.Lock()
	last := p.last
	p.mu.Unlock()
	plans := make(map[string]Plan, len(all))
	for _, c := range all {
		plan, known := last[c.Name]
		if !known || !bytes.Equal(plan.source, c.Spec) {
			s, err := spec.Stored(c.Name, c.Spec)
			if plan = (Plan{source: c.Spec, unreadable: err}); err == nil {
				plan.schedule = s.Policies.Checkpoint
			}
		}
		plans[c.Name] = plan
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.last = plans
	return plans
}
