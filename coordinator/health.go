package coordinator

import (
	"context"
	"time"

	"fermata/coordinator/observe"
	"fermata/internal/repowatch"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Started reports whether Run answers calls. There may be no leader yet.
func (c *Coordinator) Started() bool { return c.serves.Load() }

// Ping returns unless the coordinator is deadlocked. It takes the locks that all work needs, and depends on nothing
// outside the process.
func (c *Coordinator) Ping() {
	c.mu.Lock()
	l := c.present
	c.mu.Unlock()
	if l != nil {
		_ = l.nodes.Lost("")
		_ = l.term.Claimed("")
		l.history.Cancel(func(*api.Operation) bool { return false })
	}
}

// Ready returns nil if the coordinator serves calls, etcd and the repository answer, and this or another coordinator
// leads. Otherwise it returns the reason.
func (c *Coordinator) Ready(ctx context.Context) error {
	if !c.serves.Load() {
		return fault.New(fault.Unavailable, "waiting for etcd or the repository, or shutting down")
	}
	if s := c.repository.Load(); s != nil && s.Problem != "" {
		return fault.New(fault.Unavailable, "repository: %s", s.Problem)
	}
	leader, err := c.elector.Leader(ctx)
	if err != nil {
		return fault.Wrap(fault.Unavailable, err, "find the leader")
	}
	c.mu.Lock()
	leads := c.present != nil
	c.mu.Unlock()
	if !leads && (leader == "" || leader == c.advertised()) {
		return fault.New(fault.Unavailable, "no coordinator leads yet")
	}
	return nil
}

// repositoryLooks is the pause between two looks at the repository.
const repositoryLooks = 5 * time.Second

// watchRepository also runs on a standby, whose lost mount would otherwise show only when it has to lead.
func (c *Coordinator) watchRepository(ctx context.Context) {
	repowatch.WatchRoom(ctx, c.archive.RecordPath(), repositoryLooks, func(s repowatch.Sight) {
		switch c.repository.Store(&s); {
		case !s.Changed:
		case s.Problem == "":
			c.log.Info("the repository is back")
		default:
			c.log.Error("the repository is lost; guests keep running", "problem", s.Problem)
		}
	})
}

// observe reports the state of the site as metrics while the term lasts.
func (c *Coordinator) observe(l *leadership) {
	l.term.Go(func() {
		c.observer.Lead(l.term.Context(), observe.Leader{
			Store: c.store, Nodes: l.nodes, History: l.history, Archive: c.archive,
			LeaseTTL: c.cfg.NodeLeaseTTL, Clock: c.cfg.Clock, Term: l.term, Repository: &c.repository,
		})
	})
}
