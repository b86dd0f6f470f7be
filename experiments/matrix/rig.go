package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/failpoint"
)

const (
	clusterName = "trial"
	guestCount  = 3 // and as many nodes
	faultyNode  = "n2"

	lease       = 6 * time.Second
	pauseBudget = time.Second
	tick        = 500 * time.Millisecond // between two heartbeats of a guest

	reachBudget   = 90 * time.Second  // limit until a command reaches its step
	commandBudget = 100 * time.Second // limit until a command ends
	restBudget    = 2 * time.Minute   // limit of each wait after that
)

// rig is a lab with two coordinators, three etcd members and one cluster, which has a checkpoint and is
// recovered automatically. The repository is on a file system that fails on demand.
type rig struct {
	lab    *labrun.Scratch
	points string // directory in which running processes look for failpoints
	disk   *labrun.FaultyRepository
	hosts  hosts // when the present cell began
}

// hosts are the parts of a lab that faults hit.
type hosts struct {
	faulty       labrun.Host
	others       []labrun.Host // the other nodes
	coordinators []labrun.Host // the leader first
	etcd         []int         // process IDs, the leader first
}

func (h hosts) leader() labrun.Host { return h.coordinators[0] }

// newRig starts a lab with the binary o.fermata.
func newRig(ctx context.Context, o options) (_ *rig, err error) {
	b := &rig{}
	defer func() {
		if err != nil {
			err = errors.Join(err, b.close())
		}
	}()
	if b.disk, err = labrun.NewFaultyRepository(o.scratch); err != nil {
		return nil, err
	}
	b.lab, err = labrun.NewScratchOf(ctx, o.scratch, "mx", guestCount, func(l *labrun.Lab) {
		b.points = filepath.Dir(l.Dir)
		l.Fermata, l.Prefix = o.fermata, append(l.Prefix, "env", failpoint.DirEnv+"="+b.points)
		l.Args = []string{"--repository", b.disk.Path, "--coordinators", "2", "--lease", lease.String()}
	})
	if err != nil {
		return nil, err
	}
	b.disk.Tidy()
	app := guests.Cluster{
		Count: guestCount, Work: guests.RunCanary, Tick: tick,
		Canary: guests.Canary{Rate: 1, SizeBytes: 200, Length: 7 * 24 * time.Hour, Wires: guests.AllWires},
	}
	policies := fmt.Sprintf("policies: {pause_budget: %s, recovery: {mode: auto, attempts: 100, back_off: 100ms}}", pauseBudget)
	if err := b.lab.BringGuests(ctx, clusterName, o.guestDir, guests.MinMemoryMiB, app, labrun.Sends, policies); err != nil {
		return nil, err
	}
	if err := b.insist(ctx, "checkpoint", clusterName); err != nil {
		return nil, err
	}
	return b, b.restart(ctx)
}

func (b *rig) close() error {
	var errs []error
	if b.lab != nil {
		errs = append(errs, b.lab.End())
	}
	if b.disk != nil {
		errs = append(errs, b.disk.End())
	}
	return errors.Join(errs...)
}

// until repeats try until it succeeds. If it never does, the error contains its last one.
func until(ctx context.Context, what string, try func() error) error {
	var last error
	err := labrun.Poll(ctx, restBudget, what, func() (bool, error) {
		last = try()
		return last == nil, nil
	})
	return errors.Join(last, err)
}

// insist repeats a command until it succeeds.
func (b *rig) insist(ctx context.Context, args ...string) error {
	return until(ctx, "the command to succeed", func() error { return b.lab.Command(ctx, io.Discard, nil, args...) })
}

// findHosts waits until all daemons are back from the previous fault.
func (b *rig) findHosts(ctx context.Context) error {
	return until(ctx, "all daemons", func() error {
		h, errs := hosts{others: make([]labrun.Host, 2)}, make([]error, 5)
		h.faulty, errs[0] = b.lab.Node(faultyNode)
		h.others[0], errs[1] = b.lab.Node("n1")
		h.others[1], errs[2] = b.lab.Node("n3")
		h.etcd, errs[3] = b.lab.EtcdMembers(ctx)
		h.coordinators, errs[4] = b.lab.Coordinators(ctx)
		for _, c := range h.coordinators {
			errs = append(errs, syscall.Kill(c.PID, 0))
		}
		b.hosts = h
		return errors.Join(errs...)
	})
}

// trial is what has happened in a cell.
type trial struct {
	cell
	before state
	ending error // of the command
	took   time.Duration
}

// try runs the trial of one cell. It returns an error only if the trial itself failed.
func (b *rig) try(ctx context.Context, c cell) (r row, err error) {
	t := trial{cell: c}
	if !c.command.running {
		err = b.insist(ctx, "cluster", "stop", clusterName)
	}
	if err = errors.Join(err, b.findHosts(ctx)); err == nil {
		t.before, err = b.rest(ctx)
	}
	if err != nil {
		return r, fmt.Errorf("prepare: %w", err)
	}
	b.disk.Tidy()
	longest := b.watchSilence()
	defer longest()
	begun := time.Now()
	if t.ending, err = b.command(ctx, c); err != nil {
		return r, err
	}
	t.took = time.Since(begun)
	return b.judge(ctx, t, longest), ctx.Err()
}

var (
	errTooLong    = fmt.Errorf("the command did not end within %s", commandBudget)
	errNotReached = errors.New("the command ended before it reached the step")
)

// command runs the command of a cell through its fault, and returns how the command has ended.
func (b *rig) command(ctx context.Context, c cell) (ending, err error) {
	pid := b.hosts.leader().PID
	if c.step.onNode() {
		pid = b.hosts.faulty.PID
	}
	plan := filepath.Join(b.points, strconv.Itoa(pid))
	if err := os.WriteFile(plan, []byte(string(c.step.point)+"=stop@1"), 0o600); err != nil {
		return nil, fmt.Errorf("arm the failpoint: %w", err)
	}
	calling, interrupt := context.WithTimeout(ctx, commandBudget)
	defer interrupt()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		ending = b.lab.Command(calling, io.Discard, nil, append(slices.Clone(c.command.args), clusterName)...)
		if calling.Err() != nil {
			ending = errTooLong
		}
	}()
	stopped, err := awaitStopped(ctx, pid, ended)
	if err == nil && stopped {
		err = b.meet(ctx, c, pid, ended)
	}
	if err != nil {
		interrupt()
		err = errors.Join(err, ignoreGone(syscall.Kill(pid, syscall.SIGCONT)))
	}
	<-ended
	if err == nil && !stopped {
		err = errors.Join(fmt.Errorf("%w: %v", errNotReached, ending), os.WriteFile(plan, nil, 0o600))
	}
	return ending, err
}

// meet causes the fault while the process pid is stopped at the step. It then continues the
// process, and ends the fault when that is due.
func (b *rig) meet(ctx context.Context, c cell, pid int, ended <-chan struct{}) error {
	heal, err := c.fault.begin(ctx, b)
	begun := time.Now()
	if err == nil && !c.keepsStopped() {
		err = ignoreGone(syscall.Kill(pid, syscall.SIGCONT))
	}
	if heal == nil {
		return err
	}
	if err == nil {
		select {
		case <-ended:
		case <-time.After(c.fault.most):
		case <-ctx.Done():
		}
		time.Sleep(time.Until(begun.Add(c.fault.least)))
	}
	return errors.Join(err, heal())
}
