package ledger

import (
	"context"
	"errors"
	"time"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Record is the part of a cluster's record that matters once its guests have ended.
type Record struct {
	Name            string          `json:"name,omitempty"` // empty: the job has had no cluster
	Spec            string          `json:"spec,omitempty"`
	Created         time.Time       `json:"created,omitzero"`
	Epoch           uint64          `json:"epoch,omitempty"` // the last that has been used
	Since           uint64          `json:"since,omitempty"`
	Incarnation     uint64          `json:"incarnation,omitempty"`
	Lineage         store.Lineage   `json:"lineage,omitzero"`
	Retention       store.Retention `json:"retention,omitempty"`
	Job             store.Job       `json:"job,omitzero"`
	StandardDevices bool            `json:"standard_devices,omitempty"`

	Saved       time.Time      `json:"saved,omitzero"` // when the newest checkpoint was begun
	Cost        time.Duration  `json:"cost_ns,omitempty"`
	Lost        time.Duration  `json:"lost_ns,omitempty"`
	Full        store.Estimate `json:"full,omitzero"`
	Incremental store.Estimate `json:"incremental,omitzero"`

	Given map[string]string `json:"given,omitempty"` // describes the command that has booted the guests
}

func (r *Record) take(c store.Cluster) {
	k := c.Checkpoints
	*r = Record{
		Name: c.Name, Spec: string(c.Spec), Created: c.Created.UTC(), Epoch: max(r.Epoch, c.Epoch), Since: c.Since,
		Incarnation: c.Incarnation, Lineage: c.Lineage, Retention: c.Retention, Job: c.Job,
		StandardDevices: c.StandardDevices, Given: r.Given,
		Saved: k.Last.UTC(), Cost: k.Cost, Lost: k.Lost, Full: k.Full, Incremental: k.Incremental,
	}
	r.Lineage.Begun, r.Job.Ended, r.Job.Waited = time.Time{}, time.Time{}, 0
}

// Seed gives an empty store the cluster as the last attempt has left it, with its guests stopped.
func (r Record) Seed(ctx context.Context, s store.Store, f store.Fence) error {
	if r.Name == "" {
		return nil
	}
	c := store.Cluster{
		Name: r.Name, Spec: []byte(r.Spec), Created: r.Created, Since: r.Since, Incarnation: r.Incarnation,
		State: api.ClusterState_CLUSTER_STATE_STOPPED, Desired: api.ClusterState_CLUSTER_STATE_STOPPED,
		Lineage: r.Lineage, Retention: r.Retention, Job: r.Job, StandardDevices: r.StandardDevices,
		Checkpoints: store.Checkpoints{Last: r.Saved, Cost: r.Cost, Lost: r.Lost, Full: r.Full, Incremental: r.Incremental},
	}
	c.Job.Ended = time.Now()
	err := s.CreateCluster(ctx, f, c)
	if err == nil && r.Epoch > 0 {
		_, err = s.NextEpoch(ctx, f, r.Name, r.Epoch)
	}
	return err
}

// Store is the store of an attempt's coordinator. It writes each change of the cluster to the ledger first, and so
// refuses all once the attempt is deposed.
type Store struct {
	store.Store
	Ledger *Ledger
}

// noteBudget bounds the wait for a change that may reach the ledger later.
const noteBudget = 5 * time.Second

// note lets a change pass even if the file system is full or away, because guests have to be stopped and checkpoints
// deleted then, too. No checkpoint is taken until it has been noted; see NextEpoch.
func (s Store) note(ctx context.Context, c store.Cluster) error {
	ctx, cancel := context.WithTimeout(ctx, noteBudget)
	defer cancel()
	if err := s.Ledger.Update(ctx, func(r *Record) { r.take(c) }); errors.Is(err, ErrDeposed) {
		return err
	}
	return nil
}

func (s Store) noting(ctx context.Context, change func(*store.Cluster) error) func(*store.Cluster) error {
	return func(c *store.Cluster) error {
		if change != nil {
			if err := change(c); err != nil {
				return err
			}
		}
		return s.note(ctx, *c)
	}
}

// CreateCluster implements store.Store.
func (s Store) CreateCluster(ctx context.Context, f store.Fence, c store.Cluster) error {
	if err := s.note(ctx, c); err != nil {
		return err
	}
	return s.Store.CreateCluster(ctx, f, c)
}

// UpdateCluster implements store.Store.
func (s Store) UpdateCluster(ctx context.Context, f store.Fence, name string, change func(*store.Cluster) error) error {
	return s.Store.UpdateCluster(ctx, f, name, s.noting(ctx, change))
}

// BeginOperation implements store.Store.
func (s Store) BeginOperation(
	ctx context.Context, f store.Fence, op store.Operation, change func(*store.Cluster) error,
) error {
	return s.Store.BeginOperation(ctx, f, op, s.noting(ctx, change))
}

// EndOperation implements store.Store.
func (s Store) EndOperation(
	ctx context.Context, f store.Fence, cluster, id string, change func(*store.Cluster) error,
) error {
	return s.Store.EndOperation(ctx, f, cluster, id, s.noting(ctx, change))
}

// NextEpoch returns no epoch that the ledger lacks. So a successor knows every round that this attempt may still
// commit, and can abort it first.
func (s Store) NextEpoch(ctx context.Context, f store.Fence, cluster string, atLeast uint64) (uint64, error) {
	epoch, err := s.Store.NextEpoch(ctx, f, cluster, atLeast)
	if err != nil {
		return 0, err
	}
	err = s.Ledger.Update(ctx, func(r *Record) { r.Epoch = max(r.Epoch, epoch) })
	if class := fault.ClassOf(err); class == fault.Unavailable || class == fault.Unknown { // which would be repeated
		return 0, fault.New(fault.Aborted, "%v", err)
	}
	return epoch, err
}
