// Package roundstore keeps the records of checkpoint rounds in the coordinator's store.
//
// The record of a round is the phase of its cluster's operation. If the repository has not recorded
// the outcome when the round ends, the round is set aside, so that other operations can run. It is
// settled as soon as the repository answers.
package roundstore

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/hashicorp/go-hclog"

	"fermata/coordinator/archive"
	"fermata/coordinator/deploy"
	"fermata/coordinator/rounds"
	"fermata/coordinator/store"
	"fermata/coordinator/term"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// Config holds what Records need. All fields are required.
type Config struct {
	Term    *term.Term
	Store   store.Store
	Rounds  *rounds.Driver
	Archive *archive.Archive
	Logger  hclog.Logger
}

// Records are the records of all rounds, as one leader keeps them.
//
// Concurrency: safe for use by several goroutines.
type Records struct {
	Config // immutable

	aside chan struct{} // buffered 1; receives a value when a round was set aside
}

// New returns the records for a term.
func New(cfg Config) *Records {
	return &Records{Config: cfg, aside: make(chan struct{}, 1)}
}

// Taken adds a checkpoint that was committed to what is known about those of its cluster.
type Taken func(store.Checkpoints) store.Checkpoints

// Of returns the store for the round of an operation.
func (r *Records) Of(operation string, t Taken) rounds.Store {
	return &roundStore{store: r.Store, fence: r.Term.Fence(), id: operation, aside: r.noteAside, ending: r.Term.Ending, taken: t}
}

// roundStore stores the record of one round. Its fields are immutable.
type roundStore struct {
	store  store.Store
	fence  store.Fence
	id     string // of the operation
	aside  func() // called after the round was set aside
	ending func(cluster string)
	taken  Taken
}

// PutRound implements rounds.Store.
func (s *roundStore) PutRound(ctx context.Context, r round.Record) error {
	phase, err := json.Marshal(r)
	if err != nil {
		return fault.Wrap(fault.Internal, err, "encode record of round %s", r.Round)
	}
	return s.store.AdvanceOperation(ctx, s.fence, r.Round.Cluster, s.id, phase)
}

// EndRound implements rounds.Store.
func (s *roundStore) EndRound(ctx context.Context, r round.Record) error {
	s.ending(r.Round.Cluster)
	if r.Outcome == round.Committed {
		return s.store.EndOperation(ctx, s.fence, r.Round.Cluster, s.id, func(c *store.Cluster) error {
			c.Checkpoints, c.Tier.Ledger = s.taken(c.Checkpoints), c.Tier.Direct(uint64(r.Round.Epoch))
			c.Tier.Urgent, c.Tier.DrainProblem = false, ""
			return nil
		})
	}
	if !r.Unsettled() {
		return s.store.EndOperation(ctx, s.fence, r.Round.Cluster, s.id, nil)
	}
	phase, err := json.Marshal(r)
	if err != nil {
		return fault.Wrap(fault.Internal, err, "encode record of round %s", r.Round)
	}
	if err := s.store.SetAside(ctx, s.fence, r.Round.Cluster, s.id, phase); err != nil {
		return err
	}
	s.aside()
	return nil
}

// Decode decodes the record of a round that another coordinator left. On error the class is corrupt.
func Decode(op store.Operation) (round.Record, error) {
	var r round.Record
	if err := json.Unmarshal(op.Phase, &r); err != nil {
		return r, fault.Wrap(fault.Corrupt, err, "record of operation %s", op.ID)
	}
	if r.Round.Cluster != op.Cluster || uint64(r.Round.Epoch) != op.Epoch {
		return r, fault.New(fault.Corrupt, "record of operation %s belongs to round %s, want %s",
			op.ID, r.Round, fmt.Sprintf("%s@%d", op.Cluster, op.Epoch))
	}
	return r, nil
}

// Members returns the nodes of a round as recorded in the store.
func (r *Records) Members(ctx context.Context, rec round.Record) ([]deploy.Node, error) {
	names := make([]string, len(rec.Members))
	for i, m := range rec.Members {
		names[i] = string(m)
	}
	infos, err := r.Store.NodesNamed(ctx, names)
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	var members []deploy.Node
	for _, m := range rec.Members {
		member := deploy.Node{Name: string(m)}
		for _, info := range infos {
			if info.GetName() == member.Name {
				member = deploy.NodeOf(info)
			}
		}
		members = append(members, member)
	}
	return members, nil
}
