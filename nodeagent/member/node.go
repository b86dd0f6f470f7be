// Package member lets this node take part in checkpoint rounds. The state machine round.Member
// decides the order of the steps. For each cluster, a Rounds drives one state machine, and a worker
// carries out its actions.
package member

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"fermata/nodeagent/capture"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/internal/tracking"
	"fermata/nodeagent/lazydisk"
	"fermata/nodeagent/observe"
	"fermata/nodeagent/pacer"
	"fermata/nodeagent/storage"
	"fermata/nodeagent/tier"
	"fermata/nodeagent/watchdog"
	"fermata/nodeagent/wire"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// Node holds what the rounds of all clusters on this node share. Its fields are immutable.
type Node struct {
	Host     *guest.Host
	Wire     *wire.Wire
	Storage  *storage.Repository
	Tier     *tier.Store
	Images   *hostfile.Images
	Lazy     *lazydisk.Disks
	Watchdog *watchdog.Watchdog
	Budget   *capture.Budget
	Scratch  *capture.Scratch
	Pacer    *pacer.Pacer
	QEMU     string // version of QEMU

	// DrainBudget bounds the wait for a guest to consume its frames before it is paused.
	DrainBudget time.Duration
	// AtOnce is how many guests are cut at a time in a coloured cut. Each needs a processor, or its
	// pause gets longer. The other guests run normally meanwhile.
	AtOnce int

	Observer *observe.Observer // may be nil
}

// Start makes the node take part in the cluster's rounds. record is the newest journal record of
// the cluster's member, or nil for a new incarnation of the cluster.
func (n *Node) Start(c *guest.Cluster, record []byte) error {
	return n.start(c, record, func(context.Context, *pages.Chain) {})
}

// StartRestored is Start for a new incarnation. packs are those that the guests were made from. restored is needed
// only for guests that have the machine of an earlier one, but not yet its pages.
func (n *Node) StartRestored(c *guest.Cluster, restored []*Restored, packs []string) error {
	if len(restored) == 0 && len(packs) == 0 {
		return n.Start(c, nil)
	}
	restart := pages.Restart{Packs: packs, Failed: func(err error) {
		n.Host.Log.Warn("the next checkpoint reads restored guests in full", "cluster", c.Name, "error", err)
	}}
	for _, g := range c.Guests() {
		for _, r := range restored {
			if r.guest == g.Spec.Name {
				g.SetPages(r.pages)
			}
		}
		restart.Guests = append(restart.Guests, g.Pages())
	}
	return n.start(c, nil, func(ctx context.Context, chain *pages.Chain) { chain.Search(ctx, restart) })
}

func (n *Node) tracking() tracking.Node {
	return tracking.Node{Budget: n.Budget, Lazy: n.Lazy, Watchdog: n.Watchdog, Slack: watchdogSlack}
}

// start is Start. begin tells the new chain where the guests come from.
func (n *Node) start(c *guest.Cluster, record []byte, begin func(context.Context, *pages.Chain)) error {
	if record == nil {
		if err := n.Host.Journal.DeleteRound(c.Name); err != nil { // the record of an earlier incarnation
			return err
		}
	}
	rec := c.Record()
	cfg := round.MemberConfig{
		Cluster: c.Name, Node: round.NodeID(n.Host.Node), Epoch: round.Epoch(rec.Epoch),
		Tick: roundTick, SilenceTicks: int(round.SilenceBudget / roundTick),
	}
	m, err := newMember(cfg, record)
	if err != nil {
		return fmt.Errorf("rounds of cluster %s: %w", c.Name, err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	r := &Rounds{
		node: n, cluster: c,
		inputs: make(chan func(*round.Member)), stopped: make(chan struct{}), cancel: cancel,
		member: m, waiting: map[callKey][]chan answer{}, class: map[round.Epoch]fault.Class{},
	}
	r.worker = newWorker(r)
	begin(ctx, r.worker.chain)
	c.SetRounds(r)
	go func() {
		defer close(r.stopped)
		r.run(ctx)
	}()
	return nil
}

func newMember(cfg round.MemberConfig, record []byte) (*round.Member, error) {
	if record == nil {
		return round.NewMember(cfg)
	}
	var j round.Journal
	if err := json.Unmarshal(record, &j); err != nil {
		return nil, fmt.Errorf("decode journal: %w", err)
	}
	return round.RecoverMember(cfg, j)
}

// Recover makes the node take part again in the rounds of all clusters that have guests here. If
// the agent ended during a round, the member resumes the round's guests.
func (n *Node) Recover() error {
	records, err := n.Host.Journal.Rounds()
	if err != nil {
		return err
	}
	for _, c := range n.Host.Clusters() {
		if len(c.Residents()) == 0 {
			continue
		}
		was := pages.TakenOver{Since: c.Record().Epoch, From: c.Record().From}
		for _, g := range c.Residents() {
			was.Guests = append(was.Guests, g.Spec.Name)
		}
		takeOver := func(_ context.Context, chain *pages.Chain) { chain.TakeOver(was) }
		if err := n.start(c, records[c.Name], takeOver); err != nil {
			return err
		}
	}
	return nil
}
