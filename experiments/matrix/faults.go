package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"syscall"
	"time"

	"fermata/experiments/labrun"
)

const (
	standsStill = 5 * time.Second       // how long a stopped process stays stopped
	outage      = lease + 2*time.Second // how long other faults last at most
)

// trouble is one kind of fault.
type trouble struct {
	name string
	// fatal means that a guest or its node is lost, or may count as lost. Only then may a recovery follow.
	fatal bool
	// The fault ends with the command, but within these bounds.
	least, most time.Duration
	// begin causes the fault. heal ends it, and may be nil.
	begin func(ctx context.Context, b *rig) (heal func() error, err error)
}

var faults = []trouble{
	{name: "kill agent", begin: func(_ context.Context, b *rig) (func() error, error) { return nil, labrun.Kill(b.hosts.faulty.PID) }},
	{name: "kill leader", begin: func(_ context.Context, b *rig) (func() error, error) { return nil, labrun.Kill(b.hosts.leader().PID) }},
	{name: "kill QEMU", fatal: true, begin: func(_ context.Context, b *rig) (func() error, error) {
		pids, err := labrun.Machines(filepath.Join(b.lab.Dir, "nodes", faultyNode)) // at some steps there is none
		return nil, errors.Join(err, labrun.Kill(pids...))
	}},
	{name: stopAgent, fatal: true, least: standsStill, most: standsStill, begin: func(_ context.Context, b *rig) (func() error, error) {
		return suspend(b.hosts.faulty.PID)
	}},
	{name: stopLeader, least: standsStill, most: standsStill, begin: func(_ context.Context, b *rig) (func() error, error) {
		return suspend(b.hosts.leader().PID)
	}},
	{name: "agent cut from coordinators", fatal: true, most: outage, begin: func(_ context.Context, b *rig) (func() error, error) {
		return labrun.Partition(b.hosts.faulty, b.hosts.coordinators...)
	}},
	{name: "agent cut from agents", most: outage, begin: func(_ context.Context, b *rig) (func() error, error) {
		return labrun.Partition(b.hosts.faulty, b.hosts.others...)
	}},
	{name: "node cut off", fatal: true, most: outage, begin: func(ctx context.Context, b *rig) (func() error, error) {
		return func() error { return b.lab.Plug(context.WithoutCancel(ctx), faultyNode, true) }, b.lab.Plug(ctx, faultyNode, false)
	}},
	{name: "leader cut from etcd", most: outage, begin: func(_ context.Context, b *rig) (func() error, error) {
		return labrun.Partition(b.hosts.leader(), b.lab.Hub())
	}},
	{name: "etcd member lost", most: outage, begin: func(_ context.Context, b *rig) (func() error, error) { return b.lab.Lose(b.hosts.etcd[0]) }},
	{name: "etcd quorum lost", most: outage, begin: func(_ context.Context, b *rig) (func() error, error) { return b.lab.Lose(b.hosts.etcd[:2]...) }},
	{name: "repository hangs", most: outage, begin: func(_ context.Context, b *rig) (func() error, error) { return b.disk.Hang(), nil }},
	{name: "repository read-only", most: outage, begin: func(_ context.Context, b *rig) (func() error, error) { return b.disk.Refuse(syscall.EROFS), nil }},
	{name: "repository full", most: outage, begin: func(_ context.Context, b *rig) (func() error, error) { return b.disk.Refuse(syscall.ENOSPC), nil }},
	{name: "repository EIO", most: outage, begin: func(_ context.Context, b *rig) (func() error, error) { return b.disk.Refuse(syscall.EIO), nil }},
}

const (
	stopAgent  = "stop agent 5 s"
	stopLeader = "stop leader 5 s"
)

// keepsStopped reports whether the fault itself continues the process that has stopped at the step.
func (c cell) keepsStopped() bool {
	return c.step.onNode() && c.fault.name == stopAgent || !c.step.onNode() && c.fault.name == stopLeader
}

func suspend(pid int) (resume func() error, err error) {
	return func() error { return ignoreGone(syscall.Kill(pid, syscall.SIGCONT)) }, syscall.Kill(pid, syscall.SIGSTOP)
}

func ignoreGone(err error) error {
	if err == syscall.ESRCH {
		return nil
	}
	return err
}

// awaitStopped waits until a signal has stopped a process, or until ended is closed. It reports
// whether the process has stopped.
func awaitStopped(ctx context.Context, pid int, ended <-chan struct{}) (stopped bool, err error) {
	err = labrun.Poll(ctx, reachBudget, fmt.Sprintf("process %d to reach the step and stop", pid), func() (bool, error) {
		if stopped = labrun.ProcessState(pid) == 'T'; stopped {
			return true, nil
		}
		select {
		case <-ended:
			return true, nil
		default:
			return false, nil
		}
	})
	return stopped, err
}
