package guest

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"fermata/nodeagent/journal"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/vmm"
)

// endings has the value on the wire for each ending.
var endings = []api.GuestEnding{
	vmm.Exited:     api.GuestEnding_GUEST_ENDING_UNSPECIFIED,
	vmm.PoweredOff: api.GuestEnding_GUEST_ENDING_POWERED_OFF,
	vmm.Panicked:   api.GuestEnding_GUEST_ENDING_PANICKED,
	vmm.Hung:       api.GuestEnding_GUEST_ENDING_HUNG,
}

// Watch starts a goroutine that reports if g resets, or ends by itself. The guest must be complete.
func (h *Host) Watch(c *Cluster, g *Guest) {
	stop, watched := make(chan struct{}), make(chan struct{})
	g.endWatch = func() {
		close(stop)
		<-watched
		g.endWatch = nil
	}
	c.mu.Lock()
	g.watched = watched
	c.mu.Unlock()
	go func() {
		defer close(watched)
		for {
			select {
			case <-stop:
				return
			case <-g.Machine.WasReset():
				r := g.Machine.Resets()
				h.Log.Info("guest was reset", "cluster", c.Name, "guest", g.Spec.Name, "cause", r.LastCause, "count", r.Count)
				h.Tell()
			case <-g.Machine.Exited():
				h.noteEnd(c, g, journal.Ending{UnixNS: time.Now().UnixNano(), Why: g.Machine.ExitReason(), Kind: endings[g.Machine.Ending()]})
				return
			}
		}
	}()
}

// Unwatch stops what Watch started. It must be called before the agent kills the guest or detaches
// from it. It is idempotent.
//
// Preconditions: the caller has the cluster's turn.
func (g *Guest) Unwatch() {
	if g.endWatch != nil {
		g.endWatch()
	}
}

// noteEnd logs and journals that a guest has ended by itself, and notifies the coordinator.
func (h *Host) noteEnd(c *Cluster, g *Guest, e journal.Ending) {
	log := h.Log.With("cluster", c.Name, "guest", g.Spec.Name)
	h.keepOverlays(g, &e)
	if e.Kind != api.GuestEnding_GUEST_ENDING_POWERED_OFF {
		log.Error("guest has ended", "reason", e.Why, "epoch", g.Epoch)
	} else {
		log.Info("guest has ended", "reason", e.Why, "epoch", g.Epoch)
	}
	if err := h.Journal.UpdateGuest(c.Name, g.Spec.Name, func(rec *journal.Guest) { rec.Ending = &e }); err != nil {
		log.Error("cannot journal the end of the guest", "error", err)
	}
	c.setEnding(g, &e)
	h.Tell()
}

// EndedMeanwhile makes g a lost or finished guest because the agent found it dead when it started.
// cause is the error of the search for its process.
func (h *Host) EndedMeanwhile(c *Cluster, g *Guest, rec journal.Guest, cause error) {
	log := h.Log.With("cluster", rec.Cluster, "guest", rec.Name)
	switch {
	case rec.Ending != nil:
		e := *rec.Ending
		h.keepOverlays(g, &e) // an older agent has not done it
		c.setEnding(g, &e)
	case g.Process.PoweredOff():
		h.noteEnd(c, g, journal.Ending{
			Why:  "it powered itself off while no agent was running, noticed at " + clock(time.Now()),
			Kind: api.GuestEnding_GUEST_ENDING_POWERED_OFF,
		})
	default:
		log.Debug("process of the guest not found", "error", cause)
		h.noteEnd(c, g, journal.Ending{Why: "it ended while no agent was running, noticed at " + clock(time.Now())})
	}
	// The console is kept because it may show why the guest ended. The memory is of no use.
	if err := os.RemoveAll(h.MemoryPath(rec.Cluster, rec.Name)); err != nil {
		log.Error("cannot remove the memory file of a dead guest", "error", err)
	}
}

// setEnding records that a guest has ended by itself. A complete guest stays complete, unless it
// is finished.
func (c *Cluster) setEnding(g *Guest, e *journal.Ending) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case e.Kind == api.GuestEnding_GUEST_ENDING_POWERED_OFF:
		c.move(g, finished)
	case g.state.isComplete():
		c.move(g, ended)
	default:
		c.move(g, dead)
	}
	g.ending = e
}

// Ending returns how a guest has ended by itself, or nil if it has not, as far as is known.
func (c *Cluster) Ending(g *Guest) *journal.Ending {
	c.mu.Lock()
	defer c.mu.Unlock()
	return g.ending
}

// AwaitEnding is Ending for a guest whose process is gone. It waits until the end has been noted. The
// result is nil if the agent has ended the guest.
func (c *Cluster) AwaitEnding(ctx context.Context, g *Guest) (*journal.Ending, error) {
	c.mu.Lock()
	watched := g.watched
	c.mu.Unlock()
	if watched != nil {
		select {
		case <-watched:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	return c.Ending(g), nil
}

// RefuseEnded returns an error that names the guests that have ended by themselves and are not
// finished, if there are any.
func (c *Cluster) RefuseEnded(node string) error {
	var texts []string
	for _, g := range c.list(func(s guestState) bool { return s == ended || s == dead }) {
		texts = append(texts, fmt.Sprintf("guest %s on node %s has ended (%s)", g.Spec.Name, node, endingText(c.Ending(g))))
	}
	if len(texts) == 0 {
		return nil
	}
	return fault.New(fault.Invalid, "%s; use `fermata rollback %s` to go back to a checkpoint", strings.Join(texts, "; "), c.Name)
}

// endingText returns why a guest ended and, if known, when.
func endingText(e *journal.Ending) string {
	if e.UnixNS == 0 {
		return e.Why
	}
	return e.Why + " at " + clock(time.Unix(0, e.UnixNS))
}

// clock formats a time for messages.
func clock(t time.Time) string { return t.UTC().Format(time.RFC3339) }
