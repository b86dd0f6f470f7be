package life

import (
	"time"

	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// This file has the events of batch jobs.

// BeginAttempt gives a cluster to another attempt. That ends a wait, because the attempt restarts the cluster itself.
type BeginAttempt struct{ Job store.Job }

func (e BeginAttempt) apply(c *store.Cluster) error {
	c.Job, c.Waiting = e.Job, store.Waiting{}
	return nil
}

// BootAttempt gives up all checkpoints, because an attempt is about to boot the guests. It is refused as HeldBy does.
type BootAttempt struct {
	Attempt *api.Job
	Newest  uint64 // epoch in the repository, which the store may have forgotten
}

func (e BootAttempt) apply(c *store.Cluster) error {
	c.Job.Void, c.Job.Oldest, c.Checkpoints = false, max(e.Newest, c.Epoch)+1, store.Checkpoints{}
	return HeldBy(e.Attempt)(c.Job)
}

// EndAttempt says that an attempt has left its cluster. It may be repeated.
type EndAttempt struct {
	Attempt *api.Job
	Void    bool // no later attempt needs the checkpoints
	At      time.Time
}

func (e EndAttempt) apply(c *store.Cluster) error {
	if !c.Job.Is(e.Attempt) {
		return changed(*c)
	}
	if c.Job.Void = c.Job.Void || e.Void; c.Job.Runs() {
		c.Job.Ended = e.At
	}
	return nil
}

// CountAbsence records for how long leaders have seen the cluster without an attempt, since this one has ended.
type CountAbsence struct {
	Attempt *api.Job
	Total   time.Duration
}

func (e CountAbsence) apply(c *store.Cluster) error {
	if !c.Job.Is(e.Attempt) {
		return changed(*c)
	}
	c.Job.Waited = e.Total
	return nil
}
