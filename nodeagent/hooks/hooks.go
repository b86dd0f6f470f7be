// Package hooks quiesces a guest around a cut: it runs the guest's own commands and freezes its file
// systems, through QEMU's guest agent.
//
// A guest that stays quiesced is as bad as one that stays paused. So the journal records that a guest may be
// quiesced before anything is done to it, and until all of that has been undone.
package hooks

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
	"fermata/vmm/guestagent"
)

const (
	// maxQuiesced bounds how long a guest waits for its cut, for example after the coordinator has died.
	maxQuiesced = time.Minute
	// retryPause is the time between two attempts to reach a guest that is still quiesced.
	retryPause = time.Second
	// maxProblem bounds the text of a failure, in bytes. A part of it comes from the guest.
	maxProblem = 300
)

// Config holds what Hooks need.
type Config struct {
	Spec    *api.GuestHooks // nil: the guest has no hooks, and all methods do nothing
	Agent   guestagent.Agent
	Journal func(quiesced bool) error // records durably whether the guest may be quiesced
	Log     hclog.Logger
}

// Hooks are the hooks of one guest.
//
// Concurrency: safe for use by several goroutines, but only one may call Before.
type Hooks struct {
	cfg     Config          // immutable
	ctx     context.Context // ends with Close
	cancel  context.CancelFunc
	undoing sync.WaitGroup

	// running is a command whose end has not been seen; nil: none. Before and undo use it, never at the same time.
	running *guestagent.Process

	mu   sync.Mutex
	span *span // the latest; nil if there has been none; guarded by mu
}

// span is one period in which the guest may be quiesced. Hooks.mu guards its fields.
type span struct {
	state       state
	problem     error         // of the latest attempt to undo it
	tried, over chan struct{} // closed after the first such attempt, and after the last
}

type state int

const (
	quiesced state = iota // nothing has been undone
	kept                  // likewise, but Keep has been called
	released              // After has been called
	expired               // maxQuiesced has passed before that
)

// New returns the hooks of a guest. mayBeQuiesced is what the journal says.
func New(cfg Config, mayBeQuiesced bool) *Hooks {
	h := &Hooks{cfg: cfg}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	if mayBeQuiesced {
		h.begin()
	}
	return h
}

func (h *Hooks) begin() *span {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.span = &span{tried: make(chan struct{}), over: make(chan struct{})}
	return h.span
}

// latest returns the latest span and a copy of it. The pointer is nil if there has been none.
func (h *Hooks) latest() (*span, span) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.span == nil {
		return nil, span{}
	}
	return h.span, *h.span
}

func (h *Hooks) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	d := time.Duration(h.cfg.Spec.GetTimeoutMs()) * time.Millisecond
	return context.WithTimeoutCause(ctx, d, fmt.Errorf("not done within %s", d))
}

// Before quiesces the guest. The caller must call After, also after an error.
func (h *Hooks) Before(ctx context.Context) error {
	spec := h.cfg.Spec
	if spec == nil {
		return nil
	}
	ctx, cancel := h.limit(ctx)
	defer cancel()
	if s, _ := h.latest(); s != nil {
		h.After()
		select {
		case <-s.over:
		case <-ctx.Done():
			return failure("end the previous hooks", context.Cause(ctx))
		}
	}
	if err := h.cfg.Agent.Ping(ctx); err != nil {
		return failure("run hooks", err)
	}
	if err := h.awaitRunning(ctx); err != nil {
		return err
	}
	if err := h.cfg.Journal(true); err != nil {
		return err
	}
	s := h.begin()
	defer func() { time.AfterFunc(maxQuiesced, func() { h.end(s, expired) }) }()
	if len(spec.Before) > 0 {
		if err := h.run(ctx, spec.Before); err != nil {
			return failure("hook before", err)
		}
	}
	if spec.Freeze {
		return failure("freeze file systems", h.cfg.Agent.Freeze(ctx))
	}
	return nil
}

// run runs a command in the guest.
func (h *Hooks) run(ctx context.Context, command []string) error {
	starting, cancel := h.limit(h.ctx) // not ctx, so that an abort does not lose track of the command
	defer cancel()
	p, err := h.cfg.Agent.Start(starting, command)
	if err != nil {
		return err
	}
	over, err := h.cfg.Agent.Wait(ctx, p)
	if !over {
		h.running = &p
	}
	return err
}

// awaitRunning waits for a command that has taken too long. The next one must not overtake it.
func (h *Hooks) awaitRunning(ctx context.Context) error {
	if h.running == nil {
		return nil
	}
	if over, err := h.cfg.Agent.Wait(ctx, *h.running); !over {
		return failure("wait for the previous hook", err)
	}
	h.running = nil
	return nil
}

// After begins to undo what Before has done, even if another agent had called Before. It does not block, and is
// idempotent.
//
// Preconditions: no call of Before is in progress.
func (h *Hooks) After() {
	if s, _ := h.latest(); s != nil {
		h.end(s, released)
	}
}

// Keep says that the guest has had its cut, and stays paused. It then waits for After without a limit.
func (h *Hooks) Keep() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.span != nil && h.span.state == quiesced {
		h.span.state = kept
	}
}

func (h *Hooks) end(s *span, how state) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if (s.state == quiesced || s.state == kept && how == released) && h.ctx.Err() == nil {
		s.state = how
		h.undoing.Go(func() { h.undo(s) })
	}
}

// undo makes attempts until the guest has answered, or until Close.
func (h *Hooks) undo(s *span) {
	defer close(s.over)
	tried := sync.OnceFunc(func() { close(s.tried) })
	defer tried()
	_ = wait.Until(h.ctx, retryPause, func() (bool, error) { // after Close, the next agent continues
		again, problem := h.attempt()
		if h.ctx.Err() != nil {
			return false, nil
		}
		if !again {
			problem = errors.Join(problem, h.cfg.Journal(false))
		}
		h.mu.Lock()
		known := s.problem != nil
		s.problem = problem
		h.mu.Unlock()
		if problem != nil && !known {
			h.cfg.Log.Error("the guest may still be quiesced", "error", problem, "retry", again)
		}
		tried()
		return !again, nil
	})
}

// attempt thaws the guest and runs its command. A command that may have begun is not run again.
func (h *Hooks) attempt() (again bool, problem error) {
	ctx, cancel := h.limit(h.ctx)
	defer cancel()
	if err := h.Thaw(ctx); err != nil {
		return true, failure("thaw file systems", err)
	}
	after := h.cfg.Spec.GetAfter()
	if len(after) == 0 {
		return false, nil
	}
	if err := h.awaitRunning(ctx); err != nil {
		return true, err
	}
	err := h.run(ctx, after)
	return errors.Is(err, guestagent.ErrSilent) && h.running == nil, failure("hook after", err)
}

// Thaw only thaws the guest's file systems. Its agent accepts no other request before that.
func (h *Hooks) Thaw(ctx context.Context) error {
	if !h.cfg.Spec.GetFreeze() {
		return nil
	}
	return h.cfg.Agent.Thaw(ctx)
}

// Quiesced reports whether the guest may be quiesced. Its agent may then be busy, or refuse requests.
func (h *Hooks) Quiesced() bool {
	s, _ := h.latest()
	if s == nil {
		return false
	}
	select {
	case <-s.over:
		return false
	default:
		return true
	}
}

// Expired returns an error if the guest has waited so long for After that it is no longer quiesced.
func (h *Hooks) Expired() error {
	if _, s := h.latest(); s.state == expired {
		return fault.New(fault.Deadline, "the cut did not follow the hooks within %s", maxQuiesced)
	}
	return nil
}

// Await calls After, and waits for the first attempt. It returns the same as Problem.
func (h *Hooks) Await(ctx context.Context) error {
	h.After()
	if s, _ := h.latest(); s != nil {
		select {
		case <-s.tried:
		case <-h.ctx.Done():
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return h.Problem()
}

// Problem returns why the latest attempt to undo the hooks has failed, or nil.
func (h *Hooks) Problem() error {
	_, s := h.latest()
	return s.problem
}

// Close ends all attempts. The journal says whether the next agent has to continue them.
func (h *Hooks) Close() {
	h.mu.Lock()
	h.cancel()
	h.mu.Unlock()
	h.undoing.Wait()
}

// failure returns an error that is safe to show, or nil if err is nil.
func failure(step string, err error) error {
	if err == nil {
		return nil
	}
	return fault.New(fault.Aborted, "%s: %s", step, text.Clip(text.Shown(text.OneLine(err)), maxProblem))
}
