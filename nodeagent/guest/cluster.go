package guest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/semaphore"

	"fermata/nodeagent/journal"
	"fermata/protocol/round"
	"fermata/protocol/timeline"
)

// Cluster is the part of a cluster that runs on this node.
type Cluster struct {
	Name string // immutable

	// Wired is the incarnation of the data plane that the guests are connected to. Only the holder
	// of the cluster's turn may read it, or call SetWired. Others use WiredTo.
	Wired string

	Call timeline.Latest // span of the coordinator's latest call in a round

	journal *journal.Journal    // immutable
	turn    *semaphore.Weighted // of weight 1; serialises create, release and destroy, see TakeTurn

	mu     sync.Mutex
	rec    journal.Cluster   // the cluster's record in the journal; guarded by mu
	guests map[string]*Guest // by name; guarded by mu
	memory share             // guarded by mu, except for its account
	state  clusterState      // only apply changes it; guarded by mu
	rounds Rounds            // the member of a created or active cluster; guarded by mu
	final  round.Epoch       // see EndedAt; guarded by mu
}

// SetWired changes Wired.
func (c *Cluster) SetWired(incarnation string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.Wired = incarnation
}

// WiredTo returns Wired.
func (c *Cluster) WiredTo() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.Wired
}

// Rounds is the cluster's member in checkpoint rounds. Package member implements it.
type Rounds interface {
	// Call passes a coordinator's request to the member and waits for its answer.
	Call(ctx context.Context, req round.Request) ([]byte, error)
	// Progress returns how much of the guests' image is stored, and its size, in bytes. While a
	// round is being prepared, it is about the memory that has to be protected.
	Progress() (done, total uint64)
	// Fence tells the member the token of a newer coordinator.
	Fence(ctx context.Context, t round.Token) error
	// Prolong lets the guests stay paused after a final round's cut, and reports whether none has run since.
	Prolong(ctx context.Context, e round.Epoch, t round.Token) (bool, error)
	// MayStay reports false only if no final round keeps the guests paused.
	MayStay(ctx context.Context) bool
	// Wake resumes those guests, and waits for that.
	Wake(ctx context.Context, e round.Epoch, t round.Token) error
	// GiveUpGuests keeps End from resuming those guests. It returns the epoch of the round since whose cut none has run,
	// or 0.
	GiveUpGuests(ctx context.Context) round.Epoch
	// End aborts a round in progress and resumes its guests. The member then refuses further
	// rounds.
	//
	// On error: a guest may still be paused; the member keeps trying to resume it.
	End(ctx context.Context) error
}

func (h *Host) newCluster(rec journal.Cluster) *Cluster {
	return &Cluster{
		Name: rec.Name, journal: h.Journal, turn: semaphore.NewWeighted(1), rec: rec,
		guests: map[string]*Guest{}, state: idle, memory: share{account: h.Memory},
	}
}

// TakeTurn waits until the caller may create, release or destroy guests of the cluster. EndTurn
// ends the turn. A caller whose ctx has ended does not get the turn, because an old order must not
// be carried out after newer ones.
func (c *Cluster) TakeTurn(ctx context.Context) error {
	if err := c.turn.Acquire(ctx, 1); err != nil {
		return fmt.Errorf("wait for another call on cluster %s: %w", c.Name, context.Cause(ctx))
	}
	return nil
}

// EndTurn passes the turn on to the next caller.
func (c *Cluster) EndTurn() { c.turn.Release(1) }

// Update changes the cluster's journal record. The change becomes visible once it is durable.
func (c *Cluster) Update(change func(*journal.Cluster)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	rec := c.rec
	change(&rec)
	if err := c.journal.PutCluster(rec); err != nil {
		return err
	}
	c.rec = rec
	return nil
}

// Record returns the cluster's journal record.
func (c *Cluster) Record() journal.Cluster {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rec
}

// All returns the guests in every state, sorted by name.
func (c *Cluster) All() []*Guest { return c.list(func(guestState) bool { return true }) }

// Guests returns the complete guests, sorted by name.
func (c *Cluster) Guests() []*Guest { return c.list(guestState.isComplete) }

// Dirs returns the runtime directories of the complete guests.
func (c *Cluster) Dirs() (dirs []string) {
	for _, g := range c.Guests() {
		dirs = append(dirs, g.Dir)
	}
	return dirs
}

// Leftovers returns the guests that are being created and those that the agent can only destroy,
// sorted by name.
func (c *Cluster) Leftovers() []*Guest {
	return c.list(func(s guestState) bool { return !s.isResident() })
}

// Lost returns the guests that have lost their machine, sorted by name.
func (c *Cluster) Lost() []*Guest { return c.list(guestState.isLost) }

func (c *Cluster) list(wanted func(guestState) bool) (guests []*Guest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(c.guests)) {
		if g := c.guests[name]; wanted(g.state) {
			guests = append(guests, g)
		}
	}
	return guests
}

// Add adds guests that are about to be created. Their memory counts as used from now on.
func (c *Cluster) Add(guests ...*Guest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, g := range guests {
		c.move(g, creating)
	}
}

// Complete moves g to the complete guests.
func (c *Cluster) Complete(g *Guest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.move(g, healthy)
}

// SetAside makes g a lost guest.
//
// Preconditions: g is not being watched; see Unwatch.
func (c *Cluster) SetAside(g *Guest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if g.state == ended || g.state == dead || g.state == finished {
		c.move(g, dead)
	} else {
		c.move(g, lost)
	}
}

// Forget removes a guest that has been destroyed completely.
func (c *Cluster) Forget(g *Guest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.move(g, unlisted)
}

// Running reports whether this agent has started or resumed all guests.
func (c *Cluster) Running() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state.isRunning()
}

// SetRunning records that this agent has started or resumed all guests. From then on only rounds
// pause and resume them.
//
// Preconditions: the caller has the cluster's turn, and Running reports false.
func (c *Cluster) SetRunning() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.apply(letRun)
}

// Reset makes Running report false, because an incarnation of the cluster begins or ends.
func (c *Cluster) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.apply(reset)
}

// Rounds returns the cluster's member in rounds, or nil if the cluster takes part in none.
func (c *Cluster) Rounds() Rounds {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rounds
}

// SetRounds makes r the cluster's member in rounds.
//
// Preconditions: the cluster has no member.
func (c *Cluster) SetRounds(r Rounds) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.apply(joinRounds)
	c.rounds = r
}

// Doom must be called before guests are ended. Those that a final round keeps paused then do not run once more.
// It reports whether there are such guests, which the caller must not resume either.
func (c *Cluster) Doom(ctx context.Context) bool {
	if r := c.Rounds(); r != nil {
		if e := r.GiveUpGuests(ctx); e != 0 {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.final = e
			return true
		}
	}
	return false
}

// EndedAt reports whether this agent has doomed guests that had not run since the cut of a round.
func (c *Cluster) EndedAt(e round.Epoch) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.final == e
}

// EndRounds ends the cluster's participation in rounds, if any. See Rounds.End.
func (c *Cluster) EndRounds(ctx context.Context) error {
	c.mu.Lock()
	if !c.state.hasMember() {
		c.mu.Unlock()
		return nil
	}
	c.apply(leaveRounds)
	r := c.rounds
	c.rounds = nil
	c.mu.Unlock()
	return r.End(ctx)
}
