package history

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/text"
)

// Automatic stands for the caller of an operation that nobody has asked for.
const Automatic = "automatic"

// maxListed bounds the operations in one answer, so that it fits into a message.
const maxListed = 1000

// Result says what an operation has achieved.
type Result struct {
	Text       string
	Checkpoint string // ID of the checkpoint that it has taken, or restarted from

	Report *api.Event // for the Observer; may be nil
}

// running is an operation in progress.
type running struct {
	op     *api.Operation // guarded by History.mu; immutable once ended is closed
	cancel context.CancelCauseFunc
	ended  chan struct{}
}

type runningKey struct{}

var errCancelled = fault.New(fault.Aborted, "at the operator's request")

// Run runs do as an operation, which operators can list and cancel, and records how it has ended. It
// returns the error of do. op says what the operation is about, and Run takes ownership of it. By
// default, it gets a new ID, and is attributed to the caller in ctx.
//
// Run does not record requests for clusters that do not exist. Nor does it record automatic work that
// had to wait for its turn, or that has failed for the same reason as before.
func (h *History) Run(ctx context.Context, op *api.Operation, do func(ctx context.Context) (Result, error)) error {
	op.Id = cmp.Or(op.GetId(), op.GetKind()+"-"+strings.ToLower(rand.Text()[:10]))
	op.By = cmp.Or(op.GetBy(), caller(ctx))
	op.BegunUnixNs = cmp.Or(op.GetBegunUnixNs(), time.Now().UnixNano())
	op.State = api.OperationState_OPERATION_STATE_RUNNING
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r := &running{op: op, cancel: cancel, ended: make(chan struct{})}
	h.mu.Lock()
	h.running = append(h.running, r)
	h.mu.Unlock()

	observed, end := h.cfg.Observer.Begin(ctx, op)
	result, err := do(context.WithValue(observed, runningKey{}, Asker{ID: op.GetId(), By: op.GetBy()}))
	defer end(result, err) // when op is complete, and mu is free

	h.mu.Lock()
	defer h.mu.Unlock()
	defer close(r.ended)
	h.running = slices.DeleteFunc(h.running, func(o *running) bool { return o == r })
	op.DurationUs, op.CheckpointId = elapsed(op), result.Checkpoint
	kind := op.GetKind() + Done
	op.State, op.Text = api.OperationState_OPERATION_STATE_DONE, clip(result.Text)
	if err != nil {
		kind = op.GetKind() + Failed
		op.State, op.Text, op.ErrorClass = api.OperationState_OPERATION_STATE_FAILED, clip(text.OneLine(err)), fault.ClassOf(err).String()
		if ctx.Err() != nil && fault.ClassOf(err) == fault.Aborted {
			op.State = api.OperationState_OPERATION_STATE_CANCELLED
		}
	}
	if h.isNews(op, err, context.Cause(ctx)) {
		h.record(&api.HistoryEntry{Kind: kind, Cluster: op.GetCluster(), Node: op.GetNode(), Text: op.GetText(), Operation: op})
	}
	return err
}

// epochs matches the part of an error that differs from round to round.
var epochs = regexp.MustCompile(`@\d+`)

// isNews reports whether an operation that has ended with err belongs into the history. cause is the
// reason why its context has ended, or nil.
//
// Preconditions: mu is held.
func (h *History) isNews(op *api.Operation, err, cause error) bool {
	key, reason := op.GetKind()+" "+op.GetCluster(), epochs.ReplaceAllString(op.GetText(), "")
	switch {
	case err == nil:
		delete(h.failures, key)
		return true
	case errors.Is(err, store.ErrNotFound):
		return false
	case op.GetBy() != Automatic || op.GetKind() == Scrub: // whose entries say which part is next
		return true
	case fault.ClassOf(err) == fault.Busy, fault.ClassOf(cause) == fault.Busy, h.failures[key] == reason:
		return false
	}
	h.failures[key] = reason
	return true
}

func elapsed(op *api.Operation) uint64 {
	return uint64(max(time.Since(time.Unix(0, op.GetBegunUnixNs())), 0).Microseconds())
}

// caller describes who has made the call that ctx belongs to.
func caller(ctx context.Context) string {
	if p, err := identity.PeerFromContext(ctx); err == nil {
		return p.String()
	}
	return "operator without a certificate"
}

// Asker identifies a running operation and its caller.
type Asker struct{ ID, By string }

// Current returns the operation for which Run has made ctx, or the zero Asker.
func Current(ctx context.Context) Asker {
	a, _ := ctx.Value(runningKey{}).(Asker)
	return a
}

// Cancel asks the running operations that match to end, and reports whether there are any.
func (h *History) Cancel(match func(*api.Operation) bool) (found bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, r := range h.running {
		if match(r.op) {
			found = true
			r.cancel(errCancelled)
		}
	}
	return found
}

// now returns a copy of a running operation with its duration so far.
//
// Preconditions: History.mu is held.
func (r *running) now() *api.Operation {
	op := proto.CloneOf(r.op)
	op.DurationUs = elapsed(op)
	return op
}

// Operations returns the last so many operations that have ended, and then those that run. cluster is
// empty for all operations, and last is 0 for as many as fit into an answer.
func (h *History) Operations(ctx context.Context, cluster string, last int) ([]*api.Operation, error) {
	wanted := func(op *api.Operation) bool { return op != nil && (cluster == "" || op.GetCluster() == cluster) }
	var live []*api.Operation
	h.mu.Lock()
	for _, r := range h.running {
		if wanted(r.op) {
			live = append(live, r.now())
		}
	}
	queued := h.queued // one that ends from now on is among live
	h.mu.Unlock()
	entries, err := h.Entries(ctx, func(e *api.HistoryEntry) bool { return e.GetNumber() <= queued && wanted(e.GetOperation()) })
	if err != nil {
		return nil, err
	}
	var all []*api.Operation
	for _, e := range store.NewestEntries(entries, min(cmp.Or(last, maxListed), maxListed)) {
		all = append(all, e.GetOperation())
	}
	return append(all, live...), nil
}

// Operation returns an operation by its ID. With wait, it first waits until the operation has ended.
func (h *History) Operation(ctx context.Context, id string, wait bool) (*api.Operation, error) {
	h.mu.Lock()
	if i := slices.IndexFunc(h.running, func(r *running) bool { return r.op.GetId() == id }); i >= 0 {
		r := h.running[i]
		op := r.now()
		h.mu.Unlock()
		if !wait {
			return op, nil
		}
		select {
		case <-r.ended:
			return r.op, nil
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	h.mu.Unlock()
	entries, err := h.Entries(ctx, func(e *api.HistoryEntry) bool { return e.GetOperation().GetId() == id })
	if err != nil {
		return nil, err
	}
	if len(entries) == 0 {
		return nil, fault.New(fault.NotFound, "no operation %s is running, and the history has none", id)
	}
	return entries[len(entries)-1].GetOperation(), nil // a request may have been repeated
}
