package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/imageio/overlap"
	"fermata/imageio/repository"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/tier"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/protocol/wait"
)

// worker carries out the actions of a cluster's state machine, one after the other.
//
// Concurrency: hand may be called while run is running.
type worker struct {
	rounds   *Rounds       // immutable
	renewals chan struct{} // has room for one value, which renewWatch sends; immutable

	// Only the goroutine of run accesses these:
	session *session // state of the present round; nil if there is none
	phase   phase    // phase of session; nil if the round cannot advance
	chain   *pages.Chain
	source  *tier.Source   // the cluster's way into the tier
	shared  []sharedFile   // see sharedFiles; nil until they are known
	disks   overlap.Sample // pages of the guests' disks, by leaf or by stored base image

	usage       map[string]usage // of each guest, when its last image was stored
	storedBases map[repository.Ref]storedBase
	sluices     sluices
	leftOut     bool      // the data plane may lack some peers; see leaveOutLost
	idle        time.Time // when the last observed action ended

	mu      sync.Mutex
	queue   round.Queue        // guarded by mu
	busy    bool               // an action waits or is in progress; guarded by mu
	abandon context.CancelFunc // cancels the action in progress; guarded by mu
	storing round.ID           // round whose repository operations leave cancels; guarded by mu
	leave   context.CancelFunc // cancels a round's repository operations; nil before the first round; guarded by mu
	wake    chan struct{}      // has room for one value, which is sent when queue grows
}

func newWorker(r *Rounds) *worker {
	n, name := r.node, r.cluster.Name
	source := n.Tier.Source(name)
	return &worker{
		rounds: r, wake: make(chan struct{}, 1), renewals: make(chan struct{}, 1), source: source,
		storedBases: map[repository.Ref]storedBase{}, usage: map[string]usage{}, sluices: sluices{},
		chain: &pages.Chain{
			Cluster: name, Node: n.Host.Node, Tier: source, Open: n.Storage.Within,
			InTier:  func(epoch uint64) bool { return n.Tier.Holds(name, epoch) },
			Durable: func(epoch uint64) { n.Wire.Plane.Durable(name, epoch) },
		},
	}
}

// hand queues actions. An Abandon takes effect at once. hand never blocks.
func (w *worker) hand(actions []round.Action) {
	if len(actions) == 0 {
		return
	}
	w.mu.Lock()
	if w.busy = true; w.queue.Add(actions) {
		w.abandon()
	}
	if w.leave != nil && slices.ContainsFunc(actions, func(a round.Action) bool { return a.Kind == round.Abandon && a.Round == w.storing }) {
		w.leave()
	}
	w.mu.Unlock()
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// settle gives the queued actions a moment. A round has its answer before its image is kept, and without that a
// rollback which follows at once could not be in place.
func (w *worker) settle(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	w.awaitIdle(ctx) // what is left then is cancelled
}

// awaitIdle reports whether all queued actions have ended before ctx.
func (w *worker) awaitIdle(ctx context.Context) bool {
	return wait.Until(ctx, time.Millisecond, func() (bool, error) {
		w.mu.Lock()
		defer w.mu.Unlock()
		return !w.busy, nil
	}) == nil
}

// run carries out actions until ctx ends. Then it resumes paused guests and frees all memory.
func (w *worker) run(ctx context.Context) {
	for {
		a, actionCtx, ok := w.next(ctx)
		if !ok {
			select {
			case <-w.wake:
				continue
			case <-ctx.Done():
				if err := w.free(); err != nil {
					w.rounds.node.Host.Log.Error("cannot clean up after the last round", "cluster", w.rounds.cluster.Name, "error", err)
				}
				w.chain.Close()
				w.source.Close()
				w.sluices.close()
				w.awaitHooks()
				return
			}
		}
		w.finish(a, w.do(ctx, actionCtx, a))
	}
}

// next returns the next action and a context that ends when the action is abandoned.
func (w *worker) next(ctx context.Context) (round.Action, context.Context, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if ctx.Err() != nil {
		return round.Action{}, nil, false
	}
	a, ok := w.queue.Next()
	if w.busy = ok; ok {
		ctx, w.abandon = context.WithCancel(ctx)
	}
	return a, ctx, ok
}

// finish marks the action in progress as done, and reports its error to the state machine.
func (w *worker) finish(a round.Action, err error) {
	w.mu.Lock()
	w.abandon()
	w.queue.Done(err != nil)
	w.mu.Unlock()
	switch {
	case err == nil:
	case a.Kind.Step() == "": // the state machine does not expect a result
		w.rounds.node.Host.Log.Warn("action failed", "cluster", w.rounds.cluster.Name, "action", a.String(), "error", err)
	default:
		w.rounds.failed(a.Round.Epoch, a.Kind.Step(), err)
	}
}

// storage returns the repository for one round. Its operations end when the round is abandoned or
// workerCtx ends, even if the file system hangs, so that a round never blocks the worker after its end.
func (w *worker) storage(workerCtx, job context.Context, id round.ID) (*repository.Repository, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.leave != nil {
		w.leave()
	}
	var ctx context.Context
	ctx, w.leave = context.WithCancel(workerCtx)
	w.storing = id
	if job.Err() != nil { // the action was abandoned before leave was set
		w.leave()
	}
	return w.rounds.node.Storage.Within(ctx)
}

// do carries out one action and reports its success to the state machine. ctx ends when the action
// is abandoned, workerCtx when the worker ends.
func (w *worker) do(workerCtx, ctx context.Context, a round.Action) error {
	r, epoch := w.rounds, a.Round.Epoch
	begun := time.Now()
	defer func() {
		r.node.Host.Log.Debug("action done", "cluster", r.cluster.Name, "epoch", epoch, "action", a.Kind.String(), "elapsed", time.Since(begun))
	}()
	present := w.phase
	w.phase = nil // no step may follow one that has failed
	if present != nil && !present.belongsTo(epoch) {
		present = nil
	}
	observed := w.observe(a, present, begun)
	next, err := w.advance(workerCtx, ctx, present, a)
	observed.end(err)
	if err != nil {
		return err
	}
	w.phase = next
	if event := successEvents[a.Kind]; event != nil {
		r.post(func(m *round.Member) { event(m, epoch) })
	}
	return nil
}

// successEvents are the events by which the state machine learns that an action has succeeded.
// persist posts its own event, which contains the image.
var successEvents = map[round.ActionKind]func(*round.Member, round.Epoch){
	round.PrepareGuests: (*round.Member).GuestsPrepared,
	round.CutGuests:     (*round.Member).GuestsCut,
	round.StopGuests:    (*round.Member).GuestsStopped,
	round.SaveState:     (*round.Member).StateSaved,
	round.ResumeGuests:  (*round.Member).GuestsResumed,
	round.KeepStopped:   (*round.Member).GuestsKept,
}

// advance matches an action with the present phase, carries it out and returns the next phase.
func (w *worker) advance(workerCtx, ctx context.Context, present phase, a round.Action) (phase, error) {
	switch s := present.(type) {
	case preparedSession:
		if a.Kind == round.CutGuests {
			return s.cutGuests(ctx)
		}
		if a.Kind == round.GateAndDrain {
			return s.gateAndDrain(ctx)
		}
	case cutSession:
		if a.Kind == round.SendMarkers {
			return s.sendMarkers(ctx)
		}
	case drainedSession:
		if a.Kind == round.StopGuests {
			return s.stopGuests(ctx)
		}
	case stoppedSession:
		if a.Kind == round.SendMarkers {
			return s.sendMarkers(ctx)
		}
	case markedSession:
		if a.Kind == round.SaveState {
			return s.saveState(ctx)
		}
	case savedSession:
		if a.Kind == round.RecordChannels {
			return s.recordChannels(ctx)
		}
	case recordedSession:
		if a.Kind == round.ResumeGuests {
			return s.resumeGuests(ctx)
		}
		if a.Kind == round.KeepStopped {
			return s.keepStopped(ctx, w.renewals)
		}
	case resumedSession:
		if a.Kind == round.StartPersist {
			return nil, w.persist(workerCtx, ctx, s, a.Round.Epoch)
		}
		if a.Kind == round.ResumeGuests { // the image of a final round may still be stored
			return s, s.tryResume(ctx)
		}
	}
	// These actions begin or end a round. They are possible in every phase.
	switch a.Kind {
	case round.PrepareGuests:
		return w.prepare(workerCtx, ctx, a)
	case round.ResumeGuests:
		if w.session == nil {
			return nil, nil
		}
		if err := w.session.tryResume(ctx); err != nil || w.session.options.Stay == 0 {
			return nil, err
		}
		if err := w.discard(); err != nil { // no other action follows the end of a stay
			w.rounds.node.Host.Log.Warn("cannot clean up after a final round", "cluster", a.Round.Cluster, "error", err)
		}
		return nil, nil
	case round.DropGuests:
		return nil, w.dropGuests()
	case round.KeepImage:
		return nil, errors.Join(w.discard(), w.chain.Commit(workerCtx, uint64(a.Round.Epoch)))
	case round.DiscardImage, round.ForgetImage:
		w.chain.Abort()
		return nil, w.discard()
	default:
		return nil, fault.New(fault.Internal, "action %s is out of order (phase %T)", a, present)
	}
}

func (w *worker) persist(workerCtx, ctx context.Context, s resumedSession, epoch round.Epoch) error {
	endResuming := w.resumeMeanwhile(workerCtx, s)
	defer endResuming()
	r := w.rounds
	r.done.Store(0)
	r.total.Store(0)
	for _, g := range s.finished {
		if err := s.borrow(ctx, g); err != nil {
			return err
		}
		g.chooseOverlays()
	}
	if s.options.IsTransient() {
		defer w.source.SendAhead(ctx, s.epoch, s.options.Transient)()
	}
	image, err := s.persist(ctx, func(done, total uint64) {
		r.done.Store(done)
		r.total.Store(total)
	})
	if err != nil {
		return err
	}
	for _, g := range s.guests {
		w.estimateLoss(g)
	}
	if s.options.IsTransient() {
		if err := w.source.Replicate(ctx, s.epoch, s.options.Transient, image); err != nil {
			return err
		}
	}
	payload, err := proto.Marshal(image)
	if err != nil {
		return fmt.Errorf("encode image: %w", err)
	}
	endResuming()
	// Free the round's memory now, because its outcome may take long to arrive.
	if err := w.discard(); err != nil {
		return err
	}
	r.post(func(m *round.Member) { m.PersistDone(epoch, payload) })
	return nil
}

// discard frees the memory of the last round. It keeps the session if guests may still be paused,
// because the state machine will try again to resume them.
func (w *worker) discard() error {
	s := w.session
	if s == nil {
		return nil
	}
	err := s.discard()
	if !s.standing() {
		w.session = nil
	}
	return err
}

// free makes a last attempt to resume the guests of the last round, then discards the round.
func (w *worker) free() error {
	if w.session == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), guest.ResumeBudget)
	defer cancel()
	return errors.Join(w.session.resume(ctx), w.discard())
}
