package nodeagent

import (
	"context"
	"sync/atomic"
	"time"

	"fermata/protocol/fault"
)

// health is what Run tells Started, Ping and Ready.
type health struct {
	started atomic.Bool
	serves  atomic.Bool               // the agent's components are set
	leased  atomic.Pointer[time.Time] // when the lease expires; nil: there has been none
}

// Started reports whether Run has the state directory, QEMU and its port. It may still have to recover guests.
func (a *Agent) Started() bool { return a.health.started.Load() }

// Ping returns unless the agent is deadlocked. It takes the locks that all calls need, and depends on nothing outside
// the process.
func (a *Agent) Ping() {
	if a.health.serves.Load() {
		_, _ = a.host.Clusters(), a.storage.Problem()
	}
}

// Ready returns nil if the agent serves calls, has its repository and holds a lease. Otherwise it returns the
// reason.
func (a *Agent) Ready(context.Context) error {
	if !a.health.serves.Load() {
		return fault.New(fault.Unavailable, "recovering guests, or shutting down")
	}
	if problem := a.storage.Problem(); problem != "" {
		return fault.New(fault.Unavailable, "repository: %s", problem)
	}
	if until := a.health.leased.Load(); len(a.cfg.Coordinators) > 0 && (until == nil || time.Now().After(*until)) {
		return fault.New(fault.Unavailable, "no lease: waiting for a coordinator")
	}
	return nil
}

func (a *Agent) noteLease(until time.Time) {
	a.health.leased.Store(&until)
	a.observer.Leased(until)
}
