// Package engine runs the trials of a campaign. It owns the campaign's clusters: it boots one, rewinds it or starts
// branches, and removes them. It ends or rolls back no other cluster, unless Engine.Rollback says so.
package engine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"fermata/cmd/internal/campaign/harness"
	"fermata/cmd/internal/campaign/origin"
	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/results"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/trial"
	"fermata/cmd/internal/publish"
	"fermata/cmd/internal/remote"
	"fermata/coordinator/spec"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Observer learns what an engine does. Several goroutines may call it at once.
type Observer interface {
	// Doing says what has just begun.
	Doing(what string)
	// Ended reports a trial. done of total are over; total is 0 if it is unknown, and grows with each failed plan.
	Ended(t outcome.Trial, done, total int)
}

// Config holds what all work of this package needs.
type Config struct {
	Operator     api.OperatorClient
	File         *scenario.File
	Env          []string // for commands on the host, as NAME=VALUE
	Observer     Observer
	Coordinators []string // the addresses of Operator
	// Resolve turns the containers of a specification into guests, and returns the paths of their kernels.
	Resolve func(context.Context, *spec.Spec) (kernels []string, _ error)
	// PortsOf returns the published ports that the specification of a checkpoint records.
	PortsOf func(specYAML []byte) ([]publish.Port, error)
	// Adapt fits the specification to the installation. It may be nil.
	Adapt func(*spec.Spec) error
}

func (c Config) stage(cluster string, guests, networks []string) trial.Stage {
	return trial.Stage{
		Operator: c.Operator, File: c.File, Cluster: cluster, Guests: guests, Networks: networks, Env: c.Env,
		Coordinators: c.Coordinators,
	}
}

// Engine runs the trials of a campaign. When its context ends, it clears its faults and leaves its clusters running.
type Engine struct {
	Config
	Results  *results.Dir
	Branches int                    // trials side by side, each on a branch; 0: one at a time, rewound if that is allowed
	Rollback bool                   // allow rewinding the cluster of a checkpoint that the file names
	Command  func(trial int) string // returns the command that repeats a trial

	faultless faultless
}

func (e *Engine) lane() *lane {
	s := e.Results.State
	of, _, _ := strings.Cut(s.Checkpoint, "@")
	l := &lane{
		Stage: e.stage("", s.Guests, s.Networks), own: s.Cluster,
		rewinds: e.Branches == 0 && (of == s.Cluster || e.Rollback),
	}
	l.SideBySide, l.PortsTaken = e.Branches > 1, !e.File.HasSpec()
	return l
}

// dirOf returns the directory of a trial's files. What precedes all trials has the number 0.
func (e *Engine) dirOf(trial int) string {
	return filepath.Join(e.Results.Path, "trials", fmt.Sprint(trial))
}

// Prepare makes sure that there is a checkpoint to start from, and that the faults can be injected there. It removes
// what earlier commands have left running.
func (e *Engine) Prepare(ctx context.Context) error {
	state := &e.Results.State
	var err error
	switch {
	case state.Checkpoint != "":
	case e.File.HasSpec():
		err = e.boot(ctx)
	default:
		err = e.adopt(ctx)
	}
	if err == nil && !e.File.HasSpec() {
		err = e.takePorts(ctx, state.Checkpoint)
	}
	if err != nil {
		return err
	}
	l, spare := e.lane(), ""
	if l.rewinds {
		spare = state.Cluster
	}
	if err := removeAll(ctx, e.Operator, state.Cluster, spare); err != nil {
		return err
	}
	if last, _ := e.Results.Last(); last > 0 || len(e.File.Faults()) == 0 {
		return nil
	}
	e.Observer.Doing("checking the faults")
	if err := l.start(ctx, state.Checkpoint); err != nil {
		return err
	}
	if err = trial.Rehearse(ctx, l.Stage); err != nil && ctx.Err() == nil {
		spare = ""
	}
	return errors.Join(err, removeAll(ctx, e.Operator, state.Cluster, spare))
}

// boot starts the campaign's own cluster, and takes the checkpoint.
func (e *Engine) boot(ctx context.Context) error {
	state := &e.Results.State
	s, err := spec.Stored("", []byte(state.Inputs.Spec))
	if err != nil {
		return err
	}
	if err := e.tryPorts(ctx); err != nil {
		return err
	}
	e.Observer.Doing("reading the guests' files")
	marks := origin.OfGuests(ctx, e.Operator, s)
	if e.File.Antithesis != nil {
		harness.Equip(s)
	}
	if s.HasContainers() {
		e.Observer.Doing("converting the images of the containers")
		kernels, err := e.Resolve(ctx, s)
		if err != nil {
			return err
		}
		maps.Copy(marks, origin.OfFiles(ctx, kernels))
	}
	if e.Adapt != nil {
		if err := e.Adapt(s); err != nil {
			return err
		}
	}
	s.Rename(state.Cluster)
	s.Policies.Inherit(spec.Policies{}) // a recovery would undo faults, and a retention would delete the checkpoint
	canonical, err := s.Encode()
	if err != nil {
		return err
	}
	if err := remove(ctx, e.Operator, state.Cluster); err != nil { // its setup may be half done
		return err
	}
	e.Observer.Doing("booting cluster " + state.Cluster)
	if _, err := e.Operator.CreateCluster(ctx, &api.CreateClusterRequest{SpecYaml: canonical}); err != nil {
		return fmt.Errorf("create cluster %s: %w", state.Cluster, err)
	}
	req := &api.StartClusterRequest{Name: state.Cluster}
	if err := operate(ctx, remote.Request(e.Operator.StartCluster, req)); err != nil {
		if err = fmt.Errorf("start cluster %s: %w", state.Cluster, err); ctx.Err() != nil {
			return err
		}
		return errors.Join(err, remove(ctx, e.Operator, state.Cluster))
	}
	stage := e.stage(state.Cluster, scenario.GuestsOf(s), s.OnFabric())
	stage.SideBySide = e.Branches > 1
	dir := e.dirOf(0)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := trial.Prepare(ctx, stage, dir, e.Observer.Doing); err != nil {
		return fault.WithHint(err, fmt.Sprintf("the guests keep running; see fermata cluster console %s %s",
			state.Cluster, stage.Guests[0]))
	}
	if len(e.File.Setup)+len(e.File.Services) > 0 {
		if err := trial.Sync(ctx, stage, scenario.WithLogins(s), e.Observer.Doing); err != nil {
			return err
		}
	}
	if state.Inputs.Mode == results.Explore {
		if state.Signature, err = trial.Sign(ctx, stage, dir); err != nil {
			return fmt.Errorf("find the state of %s: %w", state.Cluster, err)
		}
	}
	_ = os.Remove(dir) // it stays if commands have left files there
	e.Observer.Doing("taking the checkpoint")
	if state.Checkpoint, err = stage.Checkpoint(ctx, "start"); err != nil {
		return fmt.Errorf("checkpoint %s: %w", state.Cluster, err)
	}
	state.Guests, state.Networks = stage.Guests, stage.Networks
	return e.saveOrigin(ctx, marks)
}

// adopt takes the checkpoint that the file names.
func (e *Engine) adopt(ctx context.Context) error {
	c, err := e.Operator.GetCheckpoint(ctx, &api.GetCheckpointRequest{Id: e.File.Checkpoint})
	if err != nil {
		return fmt.Errorf("find checkpoint %s: %w", e.File.Checkpoint, err)
	}
	if c.GetDamage() != "" {
		return fault.New(fault.Corrupt, "checkpoint %s is damaged: %s", c.GetId(), c.GetDamage())
	}
	if err := e.File.CheckGuests(guestsOf(c)); err != nil {
		return err
	}
	state := &e.Results.State
	state.Checkpoint, state.Guests, state.Networks = c.GetId(), guestsOf(c), c.GetNetworks()
	return e.saveOrigin(ctx, origin.OfCheckpoint(c))
}

func guestsOf(c *api.Checkpoint) (names []string) {
	for _, g := range c.GetGuests() {
		names = append(names, g.GetName())
	}
	slices.Sort(names)
	return names
}

// Run runs the trials that the plans of the file still lack. With failFast, it takes up no new plan after a failure.
// It calls Prepare if there are any.
func (e *Engine) Run(ctx context.Context, failFast bool) error {
	s := newSchedule(e.File.Plans(), failFast, func(t outcome.Tally) int { return results.Wanted(e.File, t) })
	s.lead = e.File.ControlPlan()
	for t, err := range e.Results.Trials() {
		if err != nil {
			return err
		}
		s.count(t.Plan, t.Verdict)
	}
	if s.over() {
		return nil
	}
	if err := e.Prepare(ctx); err != nil {
		return err
	}
	return resumable(e.work(ctx, s, func(number int) scenario.Plan { return e.File.Plan(number, e.Results.State.Guests) }))
}

func resumable(err error) error {
	return fault.WithHint(err, "the trials so far are kept, and the same command resumes")
}

// Again runs an earlier trial so many times. Prepare must have been called.
func (e *Engine) Again(ctx context.Context, t outcome.Trial, times int) error {
	if t.Crash != nil {
		return e.repeatState(ctx, t, times)
	}
	return e.Repeat(ctx, PlanOf(t), times)
}

// Repeat runs a plan so many times. Prepare must have been called.
func (e *Engine) Repeat(ctx context.Context, p scenario.Plan, times int) error {
	s := newSchedule(1, false, func(outcome.Tally) int { return times })
	return e.work(ctx, s, func(int) scenario.Plan { return p })
}

// PlanOf returns the plan of an earlier trial.
func PlanOf(t outcome.Trial) scenario.Plan {
	p := scenario.Plan{Number: t.Plan, Name: t.Name, Seed: t.Seed}
	for _, f := range t.Faults {
		p.Faults = append(p.Faults, f.Settings)
	}
	p.Phased = t.Step != nil || scenario.HasPhases(p.Faults)
	return p
}

// work runs the trials of a schedule, and stores them.
func (e *Engine) work(ctx context.Context, s *schedule, planOf func(number int) scenario.Plan) error {
	e.Observer.Doing("running trials from " + e.Results.State.Checkpoint)
	lanes, ctx := errgroup.WithContext(ctx)
	for range max(e.Branches, 1) {
		lanes.Go(func() error {
			l := e.lane()
			for number := s.take(); number > 0; number = s.take() {
				t, err := e.try(ctx, l, trial.Run, e.Results.State.Checkpoint, e.order(planOf(number)))
				if err == nil {
					err = e.store(t)
				}
				if err != nil {
					return err
				}
				done, total := s.finish(number, t.Verdict)
				e.Observer.Ended(t, done, total)
			}
			return nil
		})
	}
	return lanes.Wait()
}

// order returns the order for a new trial that is to be stored.
func (e *Engine) order(p scenario.Plan) trial.Order {
	return trial.Order{Number: e.Results.Reserve(), Plan: p, Root: e.Results.Path, Keep: true}
}

func (e *Engine) store(t outcome.Trial) error {
	if t.Verdict != outcome.Pass {
		t.Command = e.Command(t.Number)
	}
	return e.Results.Append(t)
}

// Leave removes the clusters of the campaign whose own cluster has that name. Their checkpoints stay.
func Leave(ctx context.Context, op api.OperatorClient, own string) error {
	return removeAll(ctx, op, own, "")
}

// Clean is Leave, but also deletes the checkpoints of these clusters. It returns their IDs.
func Clean(ctx context.Context, op api.OperatorClient, own string) (deleted []string, err error) {
	if err := Leave(ctx, op, own); err != nil {
		return nil, err
	}
	all, err := op.ListCheckpoints(ctx, &api.ListCheckpointsRequest{})
	for _, c := range all.GetCheckpoints() {
		if !owns(own, c.GetCluster()) {
			continue
		}
		if err := deleteCheckpoint(ctx, op, c.GetId()); err != nil {
			return deleted, err
		}
		deleted = append(deleted, c.GetId())
	}
	return deleted, err
}
