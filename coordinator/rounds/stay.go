package rounds

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"fermata/coordinator/deploy"
	"fermata/coordinator/nodeconn"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

const (
	// stayLease is how long the guests of a final round stay paused without a word from their coordinator.
	stayLease = 20 * time.Second
	// stayRenewal is the pause between two renewals of that lease. Guests may be paused for that long beside others
	// that run.
	stayRenewal = time.Second
	// stayAnswer is the time that a node has for its answer to a renewal.
	stayAnswer = stayLease / 5
)

// Stay keeps the guests of a final round paused, also beyond the round, and finds out whether they have run. As soon
// as some have, it lets all run. Its methods are about the latest round that had it in its Job.
//
// Concurrency: one goroutine at a time, but others may call Resume.
type Stay struct {
	d *Driver

	mu       sync.Mutex // held by begin, end and Resume; Paused and Ended only read what begin has set
	round    *api.Round // nil before the first round
	members  []deploy.Node
	stop     context.CancelFunc // ends the renewals
	renewals sync.WaitGroup
	runOn    context.CancelCauseFunc // lets the guests run beside the round; nil unless one is being driven
	resumed  bool                    // Resume has been called
}

var errResumed = errors.New("they may not stay paused any longer")

// NewStay returns a Stay for rounds that have not begun. The caller must call Resume in the end.
func (d *Driver) NewStay() *Stay { return &Stay{d: d, stop: func() {}} }

// StayOf returns the Stay of a round that is over. It prolongs nothing.
func (d *Driver) StayOf(job Job) *Stay {
	s := d.NewStay()
	s.round, s.members = wireOf(job), job.Members
	return s
}

// begin renews the lease of each member on its own, so that one that is silent does not delay the others.
func (s *Stay) begin(ctx context.Context, job Job) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endRenewals()
	s.round, s.members = wireOf(job), job.Members
	ctx, s.stop = context.WithCancel(ctx)
	holds, broken := context.WithCancelCause(ctx) // ends with ctx at the latest
	if s.runOn = broken; s.resumed {
		broken(errResumed)
	}
	for _, node := range s.members {
		s.renewals.Go(func() {
			broken(renew(holds, node.Name, func() (*api.StayRoundReply, error) {
				return s.call(holds, node, stayAnswer, &api.StayRoundRequest{})
			}))
			s.letRun(ctx, node, context.Cause(holds))
		})
	}
}

// end notes that the round is over.
func (s *Stay) end(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.runOn = nil; s.resumed {
		s.wake(ctx)
	}
}

// renew renews the lease of a node until ctx ends. Its error says why the node's guests have not stayed.
func renew(ctx context.Context, node string, prolong func() (*api.StayRoundReply, error)) error {
	heard := time.Now()
	for wait.For(ctx, stayRenewal) == nil {
		reply, err := prolong()
		switch silence := time.Since(heard); {
		case reply.GetResumed():
			return fmt.Errorf("guests on node %s have run after the cut", node)
		case err == nil:
			heard = time.Now()
		case silence > patience(err):
			return fmt.Errorf("node %s has not answered for %s: %w", node, silence.Round(time.Second), err)
		}
	}
	return nil
}

// patience returns how long renewals may fail with err before the node's guests count as resumed. An agent that cannot
// be reached has most likely died, and its watchdog has resumed them at once.
func patience(err error) time.Duration {
	if fault.ClassOf(err) == fault.Unavailable {
		return nodeconn.ReachBudget
	}
	return stayLease
}

// letRun asks a node to resume its guests and to go on with the round, until ctx ends. The repetitions reach a node
// that had not finished its cut, and renew the lease of one that is too old to obey.
func (s *Stay) letRun(ctx context.Context, node deploy.Node, why error) {
	if ctx.Err() != nil {
		return
	}
	s.d.cfg.Logger.Warn("resuming guests, because their checkpoint can no longer be final",
		"cluster", s.round.GetCluster(), "node", node.Name, "reason", why)
	_ = wait.Until(ctx, stayRenewal, func() (bool, error) { // fails only when ctx ends
		_, _ = s.call(ctx, node, stayAnswer, &api.StayRoundRequest{RunOn: true}) // otherwise its lease ends
		return false, nil
	})
}

func (s *Stay) endRenewals() {
	s.stop()
	s.renewals.Wait()
}

func (s *Stay) call(ctx context.Context, node deploy.Node, limit time.Duration, req *api.StayRoundRequest) (
	*api.StayRoundReply, error,
) {
	client, err := s.d.cfg.Nodes.Client(node.Name, node.Address)
	if err != nil {
		return nil, err
	}
	req.Round = s.round
	return nodeconn.Once(ctx, limit, func(ctx context.Context) (*api.StayRoundReply, error) {
		return client.StayRound(ctx, req)
	})
}

// all calls every member, and returns an error for the first of those whose reply is not good.
func (s *Stay) all(ctx context.Context, resume bool, good func(*api.StayRoundReply) bool) error {
	if s.round == nil {
		return errors.New("no round has begun")
	}
	errs := make([]error, len(s.members))
	var calls sync.WaitGroup
	for i, node := range s.members {
		calls.Go(func() {
			if reply, err := s.call(ctx, node, s.d.cfg.Finish, &api.StayRoundRequest{Resume: resume}); err != nil {
				errs[i] = fmt.Errorf("node %s does not say what its guests do: %w", node.Name, err)
			} else if !good(reply) {
				errs[i] = fmt.Errorf("guests on node %s may have run after the cut", node.Name)
			}
		})
	}
	calls.Wait()
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return errs[i]
	}
	return nil
}

// Paused returns nil if all nodes confirm that no guest has run since the cut.
func (s *Stay) Paused(ctx context.Context) error {
	return s.all(ctx, false, (*api.StayRoundReply).GetPaused)
}

// Ended returns nil if all nodes confirm that they have ended their guests, and that none had run since the cut.
func (s *Stay) Ended(ctx context.Context) error {
	s.endRenewals()
	return s.all(ctx, false, (*api.StayRoundReply).GetEnded)
}

// Resume lets the guests run, unless they have been ended. A node that it cannot reach does that when its lease ends.
//
// It may be repeated. During a round it returns at once, and the round goes on; an agent that is too old for that
// resumes its guests when the round is over. Later rounds do not keep the guests paused either.
func (s *Stay) Resume(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.resumed = true; s.runOn != nil {
		s.runOn(errResumed)
		return
	}
	s.wake(ctx)
}

// wake resumes the guests of a round that is over.
//
// Preconditions: mu is held.
func (s *Stay) wake(ctx context.Context) {
	if s.endRenewals(); s.round == nil {
		return
	}
	if err := s.all(ctx, true, func(*api.StayRoundReply) bool { return true }); err != nil {
		s.d.cfg.Logger.Warn("guests may stay paused until their lease ends", "cluster", s.round.GetCluster(),
			"lease", stayLease, "error", err)
	}
}
