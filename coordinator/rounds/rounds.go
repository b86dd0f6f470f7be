// Package rounds executes what the state machine round.Lead requests: it calls the nodes,
// stores the record of the round, asks the repository to decide the outcome, and keeps the
// time. All decisions about the order of steps are made in package round.
//
// The goroutine of Run owns the Lead. Calls to nodes and to the repository run on other
// goroutines, which send functions to the owner for execution.
//
// A round gives up on a node after ten seconds without a connection. An agent restarts within that time, and
// a longer outage will hardly end within the round's budget.
package rounds

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/coordinator/deploy"
	"fermata/coordinator/nodeconn"
	"fermata/protocol/api"
	"fermata/protocol/round"
)

// tick is the unit of a Lead's budgets. It is also the pause before a call without an
// answer is repeated.
const tick = 100 * time.Millisecond

// decideBudget is how long a round waits for a repository that does not report whether a
// commit was made. After that the round is set aside, and settled when the repository
// answers again.
const decideBudget = time.Minute

// commitPatience is how long a commit is retried when the repository refuses it for a
// reason that may pass, for example during a failover.
const commitPatience = 30 * time.Second

// decidePause is the pause after a failed call to the repository.
const decidePause = time.Second

// persistBudget bounds the time in which a node must make its image durable even if it
// keeps reporting progress. Config.Persist detects nodes that are stuck. A cluster whose
// image takes a day should not be checkpointed this way.
const persistBudget = 24 * time.Hour

// waitingEvery is how often the operator is told which nodes the round is waiting for.
const waitingEvery = 2 * time.Second

// Store keeps the record of a cluster's round in flight, so that a successor can take it
// over. An error of class stale means that another coordinator leads now.
type Store interface {
	PutRound(ctx context.Context, r round.Record) error
	// EndRound removes the record of a finished round, or sets the round aside if it is
	// unsettled.
	EndRound(ctx context.Context, r round.Record) error
}

// ErrUnheard means that the repository may have recorded the requested outcome, or may
// still do so.
var ErrUnheard = errors.New("the repository may have recorded it")

// OutcomeStore records the outcome of one epoch in the repository, once and for all. Both
// methods return the outcome that the repository holds, whoever recorded it. Both return
// soon after ctx ends, whatever the repository does. An error other than ErrUnheard means
// that the requested outcome was not recorded and will not be.
type OutcomeStore interface {
	Commit(ctx context.Context, e Evidence) (round.Outcome, error)
	Abort(ctx context.Context, reason string) (round.Outcome, error)
}

// Evidence is what a commit is based on.
type Evidence struct {
	Images  []*api.NodeImage // one per member, sorted by node name
	Resumed time.Time        // when the last guest ran again
}

// Config holds what a Driver needs. All fields but Writers are required.
type Config struct {
	Nodes *nodeconn.Pool

	Prepare time.Duration // longest time in which no node that prepares makes progress, on top of preparePerGiB
	Cut     time.Duration // until every guest runs again, on top of the pause budget
	Persist time.Duration // longest silence of a node that is writing its image
	Finish  time.Duration // to report the outcome to the nodes

	// Writers limits how many nodes write to the repository at the same time, over all
	// rounds; 0: no limit. While a node waits for its turn, its memory holds copies of the
	// pages that its guests overwrite.
	Writers int
	// KeepAlive is how often a waiting node is told that the round continues. Default:
	// round.KeepAlive.
	KeepAlive time.Duration

	Logger hclog.Logger
}

// Driver drives rounds to their outcome.
//
// Concurrency: safe for use by several goroutines, one per round.
type Driver struct {
	cfg Config // immutable

	// turns holds one value per node that is writing. Nil: no limit. It is not a semaphore, because
	// takeTurn also waits for a ticker.
	turns chan struct{}
	idle  *idleness

	// decisions counts the calls to the repository. They may outlive their round.
	decisions sync.WaitGroup
}

// New returns a Driver.
func New(cfg Config) (*Driver, error) {
	if cfg.KeepAlive == 0 {
		cfg.KeepAlive = round.KeepAlive
	}
	if cfg.Nodes == nil || cfg.Logger == nil || min(cfg.Prepare, cfg.Cut, cfg.Persist, cfg.Finish) <= 0 || cfg.Writers < 0 {
		return nil, errors.New("rounds: a required field of the configuration is missing or negative")
	}
	d := &Driver{cfg: cfg, idle: &idleness{}}
	if cfg.Writers > 0 {
		d.turns = make(chan struct{}, cfg.Writers)
	}
	return d, nil
}

// takeTurn waits until the node may write, and returns a function that ends its turn. While
// it waits, it calls alive at intervals, and gives up if that fails.
func (d *Driver) takeTurn(ctx context.Context, alive func(context.Context) error) (end func(), err error) {
	if d.turns == nil {
		return func() {}, nil
	}
	if ctx.Err() != nil { // checked first, because select chooses at random
		return nil, context.Cause(ctx)
	}
	ticker := time.NewTicker(d.cfg.KeepAlive)
	defer ticker.Stop()
	for {
		select {
		case d.turns <- struct{}{}:
			return func() { <-d.turns }, nil
		case <-ticker.C:
			if err := alive(ctx); err != nil {
				return nil, err
			}
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// Turn waits until a node may write to the repository outside a round, and returns a function that ends its turn.
func (d *Driver) Turn(ctx context.Context) (end func(), err error) {
	done := d.idle.use()
	endTurn, err := d.takeTurn(ctx, func(context.Context) error { return nil })
	if err != nil {
		done()
		return nil, err
	}
	return func() {
		endTurn()
		done()
	}, nil
}

// Wait waits for all calls to the repository to return.
//
// Preconditions: no round is being driven, and none will be.
func (d *Driver) Wait() { d.decisions.Wait() }

// Job describes one round.
type Job struct {
	Round   round.ID
	Fence   *api.Fence
	Members []deploy.Node
	Options round.Options

	// MemoryBytes is the most memory that the guests have on one node. Optional.
	MemoryBytes uint64

	// Transient returns the options of a member if the round writes to the tiers. Optional.
	Transient func(node string) *api.TransientRound

	// Stay makes the round a final one. The cut must then be a barrier. Optional.
	Stay *Stay

	// Lost returns the reason why a node is believed dead, or nil. Optional.
	Lost func(node string) error
	// CheckImage returns an error if a node's part of the checkpoint is not as expected.
	CheckImage func(*api.NodeImage) error
	Store      Store
	Outcome    OutcomeStore
	Progress   func(*api.Event) // never called concurrently
}

func (d *Driver) budgets(job Job, o round.Options) round.Budgets {
	return round.Budgets{
		Prepare: ticks(d.prepareBudget(job)),
		Cut:     ticks(d.cutBudget(len(job.Members), o)),
		Persist: ticks(persistBudget),
		Decide:  ticks(decideBudget),
		Finish:  ticks(d.cfg.Finish),
	}
}

// preparePerGiB is the time that a node gets for each GiB of its guests' memory. The first write protection
// needs only a part of it, but competes with the guests. Not every step reports progress.
const preparePerGiB = 200 * time.Millisecond

// prepareBudget bounds the time in which no member makes progress with its preparation.
func (d *Driver) prepareBudget(job Job) time.Duration {
	return d.cfg.Prepare + time.Duration(job.MemoryBytes>>30)*preparePerGiB
}

// cutBudget bounds the cut of all members. It is longer than the time that each member
// allows itself.
func (d *Driver) cutBudget(members int, o round.Options) time.Duration {
	return d.cfg.Cut + cutLead(members, o) + o.CutBudget()
}

func ticks(d time.Duration) int { return int(d/tick) + 1 }

// Run drives a new round until it has committed, or returns an error whose class states the
// cause. If asked ends, the round is aborted if that is still possible. If ctx ends,
// because this coordinator no longer leads, the round is left to the successor, and its
// outcome is unknown here.
func (d *Driver) Run(ctx, asked context.Context, job Job) error {
	if job.Stay != nil {
		job.Options.Stay, job.Options.LastChance = stayLease, true
		job.Stay.begin(ctx, job)
		defer job.Stay.end(ctx)
	}
	lead, err := round.NewLead(round.LeadConfig{
		Round: job.Round, Token: round.Token(job.Fence.GetToken()), Members: names(job.Members),
		Options: job.Options, Budgets: d.budgets(job, job.Options),
	})
	if err != nil {
		return fmt.Errorf("begin round %s: %w", job.Round, err)
	}
	if job.Transient == nil {
		defer d.idle.use()()
	}
	lead.Begin()
	return d.drive(ctx, asked, lead, job)
}

// Recover drives a round that another coordinator left to its end, and returns its outcome.
// It asks job.Outcome only for an abort, and not for long, because the cluster is blocked
// meanwhile.
//
// On error the outcome is unknown. The round was set aside, unless this coordinator no
// longer leads.
func (d *Driver) Recover(ctx context.Context, rec round.Record, job Job) (round.Outcome, error) {
	lead, err := round.RecoverLead(rec, round.Token(job.Fence.GetToken()), d.budgets(job, rec.Options))
	if err != nil {
		return round.OutcomeNone, fmt.Errorf("recover round %s: %w", rec.Round, err)
	}
	lead.Cancel("") // shortens the wait for a repository that does not answer
	run := d.newRun(lead, job)
	run.loop(ctx, context.WithoutCancel(ctx))
	if rec.Options.Stay > 0 && run.result.Outcome != round.Aborted { // nobody is left who would end the guests
		d.StayOf(job).Resume(ctx)
	}
	if run.result.Outcome == round.OutcomeNone {
		return round.OutcomeNone, run.failure()
	}
	return run.result.Outcome, nil
}

// Tell reports the outcome of a finished round to its nodes and waits for their answers. It
// tries once. A node that it cannot reach learns from its next round that this one is over.
func (d *Driver) Tell(ctx context.Context, job Job, outcome round.Outcome) {
	r := d.newRun(nil, job)
	var calls sync.WaitGroup
	for id, node := range r.nodes {
		calls.Go(func() {
			client, err := d.cfg.Nodes.Client(node.Name, node.Address)
			if err == nil {
				err = r.finish(ctx, client, round.Request{Call: round.CallFinish, Round: job.Round, To: id, Outcome: outcome})
			}
			if err != nil {
				r.log.Info("cannot report the outcome of a round to a node", "node", node.Name, "outcome", outcome, "error", err)
			}
		})
	}
	calls.Wait()
}

func (d *Driver) drive(ctx, asked context.Context, lead *round.Lead, job Job) error {
	run := d.newRun(lead, job)
	run.loop(ctx, asked)
	if run.result.Outcome == round.Committed {
		return nil
	}
	return run.failure()
}

func names(nodes []deploy.Node) []round.NodeID {
	ids := make([]round.NodeID, 0, len(nodes))
	for _, n := range nodes {
		ids = append(ids, round.NodeID(n.Name))
	}
	return ids
}
