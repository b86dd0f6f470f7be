package incarnate

import (
	"context"
	"fmt"
	"slices"
	"time"

	"fermata/coordinator/deploy"
	"fermata/coordinator/internal/life"
	"fermata/coordinator/inventory"
	"fermata/imageio/manifest"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/timeline"
)

// Raise brings up the guests of one cluster, for one operation. The caller has claimed the cluster.
//
//	Look ── Check ── Run ── Succeed
//	  ▲───────────────┴──── Fail
//
// Concurrency: owned by the goroutine of the operation.
type Raise struct {
	*Leader
	Order

	Seen     inventory.Nodes // set by Look
	NotEnded []string        // nodes on which guests of an earlier incarnation may remain, each with the reason
	Warnings []string

	phase       Phase
	op          string             // ID in the store, from Recorded on
	before      *Former            // record to which a failure returns before Touched; nil: there is no way back
	incarnation deploy.Incarnation // of the latest attempt
	checked     manifest.Round     // checkpoint of the latest plan that has passed Check
	replaced    replaced
	lazy        bool // guests of the latest attempt may have lazy memory
	unreleased  bool // it is certain that no guest of the latest attempt has run
	made        time.Time
	steps       *timeline.Timeline // set by follow
}

// Raise returns a Raise in the phase Planning.
func (l *Leader) Raise(o Order) *Raise {
	return &Raise{Leader: l, Order: o, made: time.Now()}
}

// Phase returns how far the Raise has come.
func (r *Raise) Phase() Phase { return r.phase }

// Irrevocable reports whether a failure would now end all guests, instead of restoring the record of the cluster.
func (r *Raise) Irrevocable() bool {
	return r.phase == Touched || r.phase == Recorded && r.before == nil
}

// Epoch returns the epoch of the latest attempt.
func (r *Raise) Epoch() uint64 { return r.incarnation.Epoch }

// Look asks the nodes what they have. only names the nodes that the request allows, if it names any.
func (r *Raise) Look(ctx context.Context, only []string) error {
	seen, err := r.Nodes.InventoryFor(ctx, r.Into, only)
	if err == nil {
		r.Seen = seen
	}
	return err
}

// Replaces reports whether guests that may still be running will be ended for the new ones.
func (r *Raise) Replaces() bool { return slices.ContainsFunc(r.Seen.Guests(r.Into), MayRun) }

// MayRun reports whether a guest is not known to have ended.
func MayRun(g *api.GuestStatus) bool {
	switch g.GetState() {
	case api.GuestState_GUEST_STATE_RUNNING, api.GuestState_GUEST_STATE_PAUSED, api.GuestState_GUEST_STATE_UNKNOWN:
		return true
	default:
		return false
	}
}

// MayBeLazy reports whether the nodes may restore memory lazily, or in place.
func (o Order) MayBeLazy() bool {
	return o.Memory == api.MemoryLoading_MEMORY_LOADING_AUTO || o.Memory == api.MemoryLoading_MEMORY_LOADING_LAZY
}

// attempt returns the incarnation that an attempt in epoch begins.
func (r *Raise) attempt(epoch uint64, plan Plan) deploy.Incarnation {
	inc := r.Incarnation(r.Into, epoch)
	inc.Disks, inc.Memory, inc.Shares, inc.ReadsOnce = r.Request.GetDisks(), r.Memory, r.branches(plan), !r.ReadData
	inc.Copies = r.Copies
	// The QEMU of an adopted guest must be released before its new one is checked.
	adopted := slices.ContainsFunc(r.Seen.Guests(r.Into), (*api.GuestStatus).GetAdopted)
	inc.InPlace = r.MayBeLazy() && r.Replaces() && !adopted
	return inc
}

// Check finds everything that would make Run fail, and changes nothing. If running guests
// are to be replaced, the nodes first read all data that the new guests are made from.
func (r *Raise) Check(ctx context.Context, plan Plan) error {
	epoch, err := r.unusedEpoch(ctx, r.Into, r.Seen)
	if err != nil {
		return err
	}
	r.follow(ctx)
	r.step(deploy.StepCheck)
	for _, note := range plan.Notes {
		r.Progress(&api.Event{Step: deploy.StepCheck, Text: note})
	}
	further := r.Irrevocable() && r.checked == plan.From // the cluster waits for this attempt
	readData := !further && (r.ReadData || r.Replaces() && !r.hurries(plan))
	if err := r.Deployer.Check(ctx, r.attempt(epoch, plan), plan.Parts, readData, r.Progress); err != nil {
		return err
	}
	r.checked = plan.From
	return failpoint.Inject(ctx, failpoint.CoordinatorAfterCheck)
}

// hurries reports whether guests may be ended before their checkpoint has been read. That is so in a recovery: the
// cluster has failed already, and damage that shows later leads to an older checkpoint all the same.
func (r *Raise) hurries(plan Plan) bool {
	eager := slices.ContainsFunc(plan.Parts, func(p deploy.Part) bool { return !p.Node.LoadsLazily })
	return r.Automatic && r.MayBeLazy() && !eager
}

// Result describes guests that run.
type Result struct {
	deploy.Made
	Steps           []*api.StepTime // since the Raise was made
	ClockNotStepped []string        // guests whose clock could not be set, each with the reason
}

// Run makes one attempt to create the guests and release them. On error guests may remain until Run is
// called again, or Discard or Fail.
//
// Once it is about to end guests that may be running, it continues even if the caller
// disconnects: nobody wants a cluster without guests.
func (r *Raise) Run(ctx context.Context, plan Plan) (Result, error) {
	r.follow(ctx)
	r.steps.Begin(stepRecord)
	if err := r.begin(ctx, plan); err != nil {
		return Result{}, err
	}
	if r.Replaces() {
		ctx = r.Term.Context()
	}
	ctx = timeline.Into(ctx, r.steps)
	if err := r.clear(ctx, plan); err != nil {
		return Result{}, err
	}
	up, err := r.bringUp(ctx, plan)
	r.steps.End()
	up.Steps = r.steps.Times()
	if !Uncertain(err) || r.Term.Context().Err() != nil {
		return up, err
	}
	// All nodes may have succeeded, with only an answer lost.
	if now, askErr := r.standing(r.Term.Context(), 0); askErr != nil || now != allRun {
		return up, err
	}
	r.Logger.Warn("a node did not answer in time, but all guests run",
		"cluster", r.Into, "epoch", r.Epoch(), "error", err)
	if err = nil; r.StepClock { // guests also run while their clocks are set, but behind closed gates
		up.ClockNotStepped, err = r.release(r.Term.Context(), plan.nodes())
	}
	return up, err
}

// begin does the part of an attempt that changes no guest. It leads to the phase Recorded, at least.
func (r *Raise) begin(ctx context.Context, plan Plan) error {
	c, err := r.Store.Cluster(ctx, r.Into)
	if err != nil {
		return err
	}
	if r.phase == Planning {
		r.before, r.unreleased = formerOf(c), true
		r.noteUnreachable(c)
	}
	if plan.NoWayBack {
		r.before = nil
	}
	// This may take long, so it comes before the record, from which on the remaining guests get no lease.
	if err := r.fenceByCommand(ctx, c); err != nil {
		return err
	}
	epoch, err := r.NextEpoch(ctx, r.Into, r.Seen)
	if err != nil {
		return err
	}
	if r.Epoch() != 0 { // belongs to an attempt that failed
		r.Archive.LetGo(context.WithoutCancel(r.Term.Context()), r.Into, r.Epoch())
	}
	r.incarnation = r.attempt(epoch, plan)
	if err := r.record(ctx, plan); err != nil {
		return err
	}
	r.unreleased = true
	if err := r.refuseCordoned(ctx, plan); err != nil {
		return err
	}
	return r.hold(ctx, plan)
}

// refuseCordoned refuses nodes that have been cordoned since the guests were placed. It follows the record, and a drain
// reads the records after it has cordoned its node. So at least one of the two sees the other.
func (r *Raise) refuseCordoned(ctx context.Context, plan Plan) error {
	var names []string
	for _, node := range plan.nodes() {
		names = append(names, node.Name)
	}
	nodes, err := r.Registered(ctx, names)
	for _, n := range nodes {
		if n.GetCordon() != "" {
			return fault.New(fault.Unavailable, "node %s has just been cordoned (%s)", n.GetName(), n.GetCordon())
		}
	}
	return err
}

// Registered returns some nodes as they registered. It waits for the store, as the end of an operation will.
func (l *Leader) Registered(ctx context.Context, names []string) (nodes []*api.NodeInfo, err error) {
	err = l.Term.Surely(ctx, func(ctx context.Context) (err error) {
		nodes, err = l.Store.NodesNamed(ctx, names)
		return err
	})
	return nodes, err
}

// bringUp creates the guests of every part and releases them together.
func (r *Raise) bringUp(ctx context.Context, plan Plan) (up Result, err error) {
	r.step(deploy.StepCreate)
	r.lazy = r.MayBeLazy()
	if up.Made, err = r.Deployer.Create(ctx, r.incarnation, plan.Parts, r.Progress); err != nil {
		return up, err
	}
	r.lazy = slices.ContainsFunc(up.Loads, (*api.GuestLoad).IsLazy)
	if err := failpoint.Inject(ctx, failpoint.CoordinatorAfterCreate); err != nil {
		return up, err
	}
	if err := ctx.Err(); err != nil {
		return up, context.Cause(ctx)
	}
	up.ClockNotStepped, err = r.release(ctx, plan.nodes())
	return up, err
}

// release releases guests that have been created, all together. It returns the guests whose clock could not
// be set, each with the reason. It is idempotent.
func (r *Raise) release(ctx context.Context, nodes []deploy.Node) (notStepped []string, err error) {
	r.unreleased = false
	for _, node := range nodes {
		r.Nodes.NoteCreated(node.Name)
	}
	if r.StepClock {
		r.step(deploy.StepClocks)
		if notStepped, err = r.Deployer.StepClocks(ctx, r.incarnation, nodes); err != nil {
			return notStepped, err
		}
	}
	r.step(deploy.StepRelease)
	return notStepped, r.Deployer.Release(ctx, r.incarnation, nodes)
}

// Succeed records that the guests are running, and ends the operation.
func (r *Raise) Succeed() error {
	r.letGo()
	if err := failpoint.Inject(r.Term.Context(), failpoint.CoordinatorBeforeEnd); err != nil {
		return err
	}
	end := life.FinishRaise{Operation: r.op, Automatic: r.Automatic, FallsBack: r.FallsBack, At: r.Clock.Now()}
	return r.Term.End(r.Into, r.op, life.Change(end))
}

// Warn reports a problem that does not stop the operation. The operator sees it at once, and
// again in the report.
func (r *Raise) Warn(step, problem string, cause error) {
	warning := fmt.Sprintf("%s (%s)", problem, text.OneLine(cause))
	r.Warnings = append(r.Warnings, warning)
	r.Logger.Warn("operation continues despite a problem", "cluster", r.Into, "problem", problem, "error", cause)
	r.Progress(&api.Event{Step: step, Text: warning})
}
