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
	"fermata/protocol/wait"
)

const (
	// stayLease is how long the guests of a final round stay paused without a word from their coordinator.
	stayLease = 20 * time.Second
	// stayRenewal is the pause between two renewals of that lease, and the time that a node has for its answer.
	stayRenewal = stayLease / 5
)

// Stay keeps the guests of a final round paused, also beyond the round, and finds out whether they have run. Its
// methods are about the latest round that had it in its Job.
//
// Concurrency: one goroutine at a time.
type Stay struct {
	d        *Driver
	round    *api.Round // nil before the first round
	members  []deploy.Node
	stop     context.CancelFunc // ends the renewals
	renewals sync.WaitGroup
}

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
	s.endRenewals()
	s.round, s.members = wireOf(job), job.Members
	ctx, s.stop = context.WithCancel(ctx)
	for _, node := range s.members {
		s.renewals.Go(func() {
			for wait.For(ctx, stayRenewal) == nil {
				_, _ = s.call(ctx, node, stayRenewal, false) // Paused finds out if the lease has ended
			}
		})
	}
}

func (s *Stay) endRenewals() {
	s.stop()
	s.renewals.Wait()
}

func (s *Stay) call(ctx context.Context, node deploy.Node, limit time.Duration, resume bool) (
	*api.StayRoundReply, error,
) {
	client, err := s.d.cfg.Nodes.Client(node.Name, node.Address)
	if err != nil {
		return nil, err
	}
	return nodeconn.Once(ctx, limit, func(ctx context.Context) (*api.StayRoundReply, error) {
		return client.StayRound(ctx, &api.StayRoundRequest{Round: s.round, Resume: resume})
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
			if reply, err := s.call(ctx, node, s.d.cfg.Finish, resume); err != nil {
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
func (s *Stay) Resume(ctx context.Context) {
	if s.endRenewals(); s.round == nil {
		return
	}
	if err := s.all(ctx, true, func(*api.StayRoundReply) bool { return true }); err != nil {
		s.d.cfg.Logger.Warn("guests may stay paused until their lease ends", "cluster", s.round.GetCluster(),
			"lease", stayLease, "error", err)
	}
}
