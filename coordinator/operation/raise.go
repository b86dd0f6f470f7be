package operation

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"fermata/coordinator/assign"
	"fermata/coordinator/deploy"
	"fermata/coordinator/inventory"
	"fermata/coordinator/spec"
	"fermata/coordinator/store"
	"fermata/imageio/baseimage"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/fencing"
	"fermata/protocol/text"
)

// raising brings up the guests of one cluster, for a start or a restart.
//
// It first does everything that can be undone: it checks the request, chooses the epoch and
// stores the intent. Only then does it end the first guest of an earlier incarnation. The stored
// intent allows a successor of this coordinator to complete the work.
type raising struct {
	*Runner
	kind      store.Kind
	cluster   string
	request   request // the operator's, stored for a successor
	stepClock bool
	readData  bool // the check reads all data, even if no guests are replaced
	automatic bool // it is a recovery, which no operator has asked for
	p         Progress
	begun     time.Time
	seen      inventory.Nodes

	before      *former            // state to return to while nothing was touched; nil: there is no way back
	touched     bool               // guests of an earlier incarnation may have been ended
	op          string             // ID in the store; empty: not begun
	incarnation deploy.Incarnation // of the latest attempt
	notEnded    []string           // nodes on which guests of an earlier incarnation may remain, each with the reason
	warnings    []string           // for the report

	// What is known about the incarnations that are replaced; see fence.go.
	fencing fencing.Policy // the strictest of their policies
	hosts   []string       // their nodes
	cutOff  []string       // nodes that the site's command has fenced
}

// request is the request for a start or restart.
type request interface {
	proto.Message
	GetDisks() api.DiskLoading
}

// attempt returns the incarnation that an attempt in epoch begins.
func (r *raising) attempt(epoch uint64) deploy.Incarnation {
	inc := r.incarnationOf(r.cluster, epoch)
	inc.Disks = r.request.GetDisks()
	return inc
}

// target says where the guests will run and what they are made from.
type target struct {
	assign.Layout
	spec       []byte // specification of the guests
	checkpoint uint64 // epoch of the checkpoint; 0: the guests boot afresh
	oldest     uint64 // epoch of the oldest checkpoint that may be used instead

	images map[string]*baseimage.Image // base images of guests that boot afresh, by name
}

// intent is the phase that a start or restart stores with its operation.
type intent struct {
	Epoch      uint64          `json:"epoch"` // of the incarnation that begins
	Checkpoint uint64          `json:"checkpoint,omitempty"`
	Oldest     uint64          `json:"oldest,omitempty"`
	Request    json.RawMessage `json:"request"` // the operator's request, as protobuf JSON
	Before     *former         `json:"before,omitempty"`
	Touched    bool            `json:"touched"` // guests of an earlier incarnation may have been ended
}

// former holds the fields of a cluster's record that a start or restart changes when it
// begins.
type former struct {
	State       api.ClusterState  `json:"state"`
	Reason      string            `json:"reason,omitempty"`
	Assignments map[string]string `json:"assignments,omitempty"`
	Since       uint64            `json:"life,omitempty"`
	Fencing     fencing.Policy    `json:"fencing,omitempty"`
	Lineage     store.Lineage     `json:"lineage,omitzero"`
	Reliability store.Reliability `json:"reliability,omitzero"`
}

func formerOf(c store.Cluster) *former {
	return &former{
		State: c.State, Reason: c.Reason, Assignments: c.Assignments, Since: c.Since,
		Fencing: c.Fencing, Lineage: c.Lineage, Reliability: c.Reliability,
	}
}

// restore resets the changed fields of the cluster's record.
func (f *former) restore(c *store.Cluster) error {
	c.State, c.Reason, c.Assignments, c.Since = f.State, f.Reason, f.Assignments, f.Since
	c.Fencing, c.Lineage, c.Reliability = f.Fencing, f.Lineage, f.Reliability
	return nil
}

func decodeIntent(op store.Operation, request proto.Message) (intent, error) {
	var in intent
	err := json.Unmarshal(op.Phase, &in)
	if err == nil {
		err = protojson.Unmarshal(in.Request, request)
	}
	if err != nil {
		return in, fault.Wrap(fault.Corrupt, err, "record of operation %s", op.ID)
	}
	return in, nil
}

// replaces reports whether guests that may still be running will be ended for the new ones.
func (r *raising) replaces() bool {
	return slices.ContainsFunc(r.seen.Guests(r.cluster), mayRun)
}

// mayRun reports whether a guest is not known to have ended.
func mayRun(g *api.GuestStatus) bool {
	switch g.GetState() {
	case api.GuestState_GUEST_STATE_RUNNING, api.GuestState_GUEST_STATE_PAUSED, api.GuestState_GUEST_STATE_UNKNOWN:
		return true
	default:
		return false
	}
}

// check finds everything that would make raise fail, and changes nothing. If running guests
// are to be replaced, the nodes first read all data that the new guests are made from.
func (r *raising) check(ctx context.Context, tg target) error {
	epoch, err := r.unusedEpoch(ctx, r.cluster, r.seen)
	if err != nil {
		return err
	}
	r.p(&api.Event{Step: deploy.StepCheck})
	for _, note := range tg.Notes {
		r.p(&api.Event{Step: deploy.StepCheck, Text: note})
	}
	if err := r.Deployer.Check(ctx, r.attempt(epoch), tg.Parts, r.readData || r.replaces(), r.p); err != nil {
		return err
	}
	return failpoint.Inject(ctx, failpoint.CoordinatorAfterCheck)
}

// raise creates the guests and releases them. On error guests may remain until fail is
// called.
//
// Once it is about to end guests that may be running, it continues even if the caller
// disconnects: nobody wants a cluster without guests.
func (r *raising) raise(ctx context.Context, tg target) (brought, error) {
	// This may take long, so it comes before the record, from which on the remaining guests get no lease.
	if err := r.fenceByCommand(ctx); err != nil {
		return brought{}, err
	}
	epoch, err := r.nextEpoch(ctx, r.cluster, r.seen)
	if err != nil {
		return brought{}, err
	}
	if r.incarnation.Epoch != 0 { // belongs to an attempt that failed
		r.letGo()
	}
	r.incarnation = r.attempt(epoch)
	if err := r.record(ctx, tg); err != nil {
		return brought{}, err
	}
	if err := r.refuseCordoned(ctx, tg); err != nil {
		return brought{}, err
	}
	if err := r.hold(ctx, tg); err != nil {
		return brought{}, err
	}
	if r.replaces() {
		ctx = r.Term.Context()
	}
	if err := failpoint.Inject(ctx, failpoint.CoordinatorAfterRecord); err != nil {
		return brought{}, err
	}
	if err := r.touch(ctx, tg); err != nil {
		return brought{}, err
	}
	unended, err := r.clear(ctx, tg)
	if err != nil {
		return brought{}, err
	}
	if err := r.outwait(ctx, unended); err != nil {
		return brought{}, err
	}
	if err := failpoint.Inject(ctx, failpoint.CoordinatorAfterDestroy); err != nil {
		return brought{}, err
	}
	up, err := r.bringUp(ctx, r.incarnation, tg.Parts, r.stepClock, r.p)
	if isUncertain(err) && r.Term.Context().Err() == nil {
		// All nodes may have succeeded, with only an answer lost.
		if now, askErr := r.standing(r.Term.Context(), r.cluster, epoch, 0); askErr == nil && now == allRun {
			r.Logger.Warn("a node did not answer in time, but all guests run", "cluster", r.cluster, "epoch", epoch, "error", err)
			if err = nil; r.stepClock { // guests also run while their clocks are set, but behind closed gates
				up.clockNotStepped, err = r.release(r.Term.Context(), r.incarnation, partNodes(tg.Parts), true, r.p)
			}
		}
	}
	return up, err
}

// isUncertain reports whether the failed action may have been done after all, or may
// succeed on other nodes.
func isUncertain(err error) bool {
	switch fault.ClassOf(err) {
	case fault.Unknown, fault.Unavailable:
		return true
	default:
		return false
	}
}

// isPassing reports whether the same action may succeed a little later.
func isPassing(err error) bool {
	switch fault.ClassOf(err) {
	case fault.Invalid, fault.NotFound, fault.Exists, fault.Mismatch, fault.Corrupt, fault.Denied:
		return false
	default:
		return true
	}
}

// record stores what the latest attempt is about to do.
func (r *raising) record(ctx context.Context, tg target) error {
	phase, err := r.intent(tg)
	if err != nil {
		return err
	}
	change := func(c *store.Cluster) error { return r.replace(c, tg) }
	if r.op == "" {
		r.op, err = r.begin(ctx, store.Operation{Kind: r.kind, Cluster: r.cluster, Epoch: r.incarnation.Epoch, Phase: phase}, change)
		return err
	}
	if err := r.advance(ctx, phase); err != nil {
		return err
	}
	return r.Term.Surely(ctx, func(ctx context.Context) error {
		return r.Store.UpdateCluster(ctx, r.Term.Fence(), r.cluster, change)
	})
}

// refuseCordoned refuses nodes that have been cordoned since the guests were placed. It follows the record, and a drain
// reads the records after it has cordoned its node. So at least one of the two sees the other.
func (r *raising) refuseCordoned(ctx context.Context, tg target) error {
	var names []string
	for _, p := range tg.Parts {
		names = append(names, p.Node.Name)
	}
	nodes, err := r.registeredOf(ctx, names)
	for _, n := range nodes {
		if n.GetCordon() != "" {
			return fault.New(fault.Unavailable, "node %s has just been cordoned (%s)", n.GetName(), n.GetCordon())
		}
	}
	return err
}

// replace changes the record of the cluster to that of the latest attempt. From then on, the nodes no longer
// get leases for guests of earlier incarnations.
func (r *raising) replace(c *store.Cluster, tg target) (err error) {
	if c.Spec, err = spec.WithPoliciesOf(c.Spec, tg.spec); err != nil {
		return err
	}
	s, err := spec.Stored(c.Name, c.Spec)
	if err != nil {
		return err
	}
	r.incarnation.Fencing = s.Policies.Fencing()
	c.Replace(store.Successor{
		Epoch: r.incarnation.Epoch, Checkpoint: tg.checkpoint, Assignments: tg.Where, Fencing: r.incarnation.Fencing,
		Attempt: r.automatic && r.op == "",
	}, r.Clock.Now())
	return nil
}

// touch records that guests of an earlier incarnation are about to be ended. From then on there is
// no way back.
func (r *raising) touch(ctx context.Context, tg target) error {
	if r.touched {
		return nil
	}
	r.touched = true
	phase, err := r.intent(tg)
	if err == nil {
		err = r.advance(ctx, phase)
	}
	if err != nil {
		r.touched = false
	}
	return err
}

func (r *raising) advance(ctx context.Context, phase []byte) error {
	err := r.Term.Surely(ctx, func(ctx context.Context) error {
		return r.Store.AdvanceOperation(ctx, r.Term.Fence(), r.cluster, r.op, phase)
	})
	if err != nil {
		return fmt.Errorf("record %s: %w", r.kind, err)
	}
	return nil
}

func (r *raising) intent(tg target) ([]byte, error) {
	// The ID of the operation contains that of the request, and a successor of an earlier version would refuse the field.
	stored := proto.Clone(r.request).ProtoReflect()
	stored.Clear(stored.Descriptor().Fields().ByName("request_id"))
	request, err := protojson.Marshal(stored.Interface())
	if err != nil {
		return nil, fault.Wrap(fault.Internal, err, "encode the request")
	}
	phase, err := json.Marshal(intent{
		Epoch: r.incarnation.Epoch, Checkpoint: tg.checkpoint, Oldest: tg.oldest, Request: request, Before: r.before, Touched: r.touched,
	})
	if err != nil {
		return nil, fault.Wrap(fault.Internal, err, "encode the intent")
	}
	return phase, nil
}

// noteUnreachable notes the nodes that do not answer and may still run guests of an earlier
// incarnation. It sends them nothing: a call that arrived late would end guests of the new
// incarnation.
func (r *raising) noteUnreachable(before store.Cluster) {
	for _, v := range r.seen {
		if v.Answered {
			continue
		}
		var names []string
		if before.State != api.ClusterState_CLUSTER_STATE_STOPPED {
			names = before.GuestsOn(v.Info.GetName())
		}
		for _, g := range v.Info.GetGuests() { // as last registered
			if g.GetCluster() == r.cluster && mayRun(g) {
				names = append(names, g.GetName())
			}
		}
		slices.Sort(names)
		if names = slices.Compact(names); len(names) > 0 {
			r.left(v.Info.GetName(), fmt.Sprintf("it %s; guests %s of the earlier incarnation may keep running there until its agent registers and ends them",
				v.Silence(), strings.Join(names, ", ")))
		}
	}
}

// left notes that guests of an earlier incarnation may remain on a node.
func (r *raising) left(node, reason string) {
	r.notEnded = append(r.notEnded, fmt.Sprintf("node %s: %s", node, reason))
	r.Logger.Warn("guests of an earlier incarnation may remain on a node", "cluster", r.cluster, "node", node, "reason", reason)
	r.p(&api.Event{Step: deploy.StepDestroy, Node: node, Text: "guests of the earlier incarnation may remain: " + reason})
}

// warn reports a problem that does not stop the operation. The operator sees it at once, and
// again in the report.
func (r *raising) warn(step, problem string, cause error) {
	warning := fmt.Sprintf("%s (%s)", problem, text.OneLine(cause))
	r.warnings = append(r.warnings, warning)
	r.Logger.Warn("operation continues despite a problem", "cluster", r.cluster, "problem", problem, "error", cause)
	r.p(&api.Event{Step: step, Text: warning})
}

// clear ends the guests that an earlier incarnation of the cluster may have left, on every
// node that answers. It must succeed on the nodes that will run new guests. On other nodes
// a failure is only noted, because agents refuse frames from an older incarnation. clear
// returns these nodes.
func (r *raising) clear(ctx context.Context, tg target) (unended []string, err error) {
	r.p(&api.Event{Step: deploy.StepDestroy})
	var needed, others []deploy.Node
	for _, v := range r.seen.Usable() {
		if slices.ContainsFunc(tg.Parts, func(part deploy.Part) bool { return part.Node.Name == v.Info.GetName() }) {
			needed = append(needed, v.Place())
		} else if !store.IsJobCluster(r.cluster) || len(inventory.Nodes{v}.Guests(r.cluster)) > 0 { // a site has many jobs
			others = append(others, v.Place())
		}
	}
	failed := make([]error, len(others))
	rest := make(chan struct{})
	go func() {
		defer close(rest)
		failed = r.Deployer.DestroyEach(ctx, r.incarnation, others)
	}()
	err = r.Deployer.Destroy(ctx, r.incarnation, needed)
	<-rest
	for i, err := range failed {
		if err != nil {
			r.left(others[i].Name, text.OneLine(err))
			unended = append(unended, others[i].Name)
		}
	}
	return unended, err
}

// hold protects the target's checkpoint or base images from pruning. A repository that cannot
// record the hold must not keep a cluster down, so hold fails only if the checkpoint is gone.
func (r *raising) hold(ctx context.Context, tg target) error {
	if tg.checkpoint == 0 {
		return r.holdImages(ctx, tg)
	}
	err := r.Archive.Hold(ctx, r.cluster, tg.checkpoint, r.incarnation.Epoch)
	if err == nil || errors.Is(err, repository.ErrNotFound) {
		return err
	}
	return r.withoutHold("the restart has no hold on its checkpoint; do not prune the repository while it runs", err)
}

// withoutHold continues with a warning, and with eager disks: lazy ones would need the packs for longer.
func (r *raising) withoutHold(warning string, cause error) error {
	if r.incarnation.Disks == api.DiskLoading_DISK_LOADING_LAZY {
		return fault.WithHint(cause, "lazy disks need a hold on their data; leave out --lazy-disks")
	}
	r.incarnation.Disks = api.DiskLoading_DISK_LOADING_EAGER
	r.warn(string(r.kind), warning, cause)
	return nil
}

// letGo releases the checkpoint that the latest attempt has read.
func (r *raising) letGo() {
	r.Archive.LetGo(context.WithoutCancel(r.Term.Context()), r.cluster, r.incarnation.Epoch)
}

// succeed records that the guests are running.
func (r *raising) succeed() error {
	r.holds().Release(r.cluster, r.incarnation.Epoch)
	if err := failpoint.Inject(r.Term.Context(), failpoint.CoordinatorBeforeEnd); err != nil {
		return err
	}
	return r.Term.End(r.cluster, r.op, func(c *store.Cluster) error {
		c.Raised(r.automatic, r.Clock.Now())
		c.Completed = c.Completed.With(store.Completion{ID: r.op, Checkpoint: c.Lineage.Origin})
		return settle(api.ClusterState_CLUSTER_STATE_RUNNING, "")(c)
	})
}

// failed calls fail for an error of a call with context ctx. It returns nil for nil.
func (r *raising) failed(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	return r.fail(asked(ctx, err))
}

// fail cleans up after a start or restart that failed because of cause, which must not be
// nil. If nothing was touched, it restores the record of the cluster. Otherwise it ends all
// guests, so that no part of the cluster keeps running. It returns the error for the caller.
func (r *raising) fail(cause error) error {
	if r.op == "" {
		return cause
	}
	if r.seen == nil { // a successor failed before it took the inventory
		if isPassing(cause) {
			return cause // keep the operation, which is tried again
		}
		var err error
		if r.seen, err = r.Nodes.InventoryFor(r.Term.Context(), r.cluster, nil); err != nil {
			return errors.Join(cause, err)
		}
	}
	// Guests that cannot be ended still need the hold, and so does a successor that releases them.
	defer r.holds().Release(r.cluster, r.incarnation.Epoch)
	if !r.touched && r.before != nil && r.Term.Context().Err() == nil {
		r.Logger.Warn("operation failed before it changed any guest", "cluster", r.cluster, "operation", r.op, "reason", cause)
		return errors.Join(cause, r.Term.End(r.cluster, r.op, r.before.restore))
	}
	return r.tearDown(r.incarnation, r.op, inventory.Places(r.mayHaveGuests()), cause)
}
