package main

import (
	"context"
	"fmt"
	"sync"
	"syscall"
	"time"

	"fermata/experiments/labrun"
	"fermata/imageio/vfs/faultfs"
)

// standsStill is how long a stopped agent stays stopped.
const standsStill = 5 * time.Second

// fault is one kind of fault. begin causes it. The function heal ends it when the command has ended
// or when the fault has lasted for lasts, whichever comes first. heal may be nil.
type fault struct {
	name  string
	lasts time.Duration
	begin func(ctx context.Context, b *rig) (heal func() error, err error)
}

var faults = []fault{
	{"kill agent", 0, func(_ context.Context, b *rig) (func() error, error) {
		return nil, b.signalAgent(syscall.SIGKILL)
	}},
	{"kill leader", 0, func(_ context.Context, b *rig) (func() error, error) {
		pid, err := b.lab.CoordinatorPID()
		if err != nil {
			return nil, err
		}
		return nil, syscall.Kill(pid, syscall.SIGKILL)
	}},
	{"stop agent 5 s", standsStill, func(_ context.Context, b *rig) (func() error, error) {
		pid, err := b.lab.AgentPID(faultyNode)
		if err != nil {
			return nil, err
		}
		begun := time.Now()
		return func() error {
			time.Sleep(time.Until(begun.Add(standsStill))) // do not end the fault early
			return ignoreGone(syscall.Kill(pid, syscall.SIGCONT))
		}, syscall.Kill(pid, syscall.SIGSTOP)
	}},
	{"repository hangs", 20 * time.Second, func(_ context.Context, b *rig) (func() error, error) {
		gone := make(chan struct{})
		b.disk.Rule(func(faultfs.Op, string) faultfs.Fault { return faultfs.Fault{Wait: gone} })
		return sync.OnceValue(func() error {
			b.disk.Rule(nil)
			close(gone)
			return nil
		}), nil
	}},
	{"repository read-only", 20 * time.Second, func(_ context.Context, b *rig) (func() error, error) { return b.refuseWrites(syscall.EROFS) }},
	{"repository full", 20 * time.Second, func(_ context.Context, b *rig) (func() error, error) { return b.refuseWrites(syscall.ENOSPC) }},
	{"node cut off", 20 * time.Second, func(ctx context.Context, b *rig) (func() error, error) {
		return func() error { return b.lab.Plug(context.WithoutCancel(ctx), faultyNode, true) }, b.lab.Plug(ctx, faultyNode, false)
	}},
}

func ignoreGone(err error) error {
	if err == syscall.ESRCH {
		return nil
	}
	return err
}

func (b *rig) signalAgent(sig syscall.Signal) error {
	pid, err := b.lab.AgentPID(faultyNode)
	if err != nil {
		return err
	}
	return syscall.Kill(pid, sig)
}

// refuseWrites makes the repository's file system refuse every change with errno.
func (b *rig) refuseWrites(errno syscall.Errno) (heal func() error, err error) {
	b.disk.Rule(func(op faultfs.Op, _ string) faultfs.Fault {
		if op == faultfs.Read || op == faultfs.Fsync {
			return faultfs.Fault{}
		}
		return faultfs.Fault{Errno: errno}
	})
	return func() error {
		b.disk.Rule(nil)
		return nil
	}, nil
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
