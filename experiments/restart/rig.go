package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/printed"
	"fermata/protocol/api"
	"fermata/protocol/wait"
	"fermata/vmm/qemu"
)

const (
	// lineBudget bounds the time until a guest reports, which includes its boot and the filling of its memory.
	lineBudget = 5 * time.Minute

	branchName = "twig"
)

// rig is a lab with one node.
type rig struct {
	*labrun.Scratch
	guestDir string
}

// withRig calls use with a new lab. args are further arguments of fermata lab.
func withRig(ctx context.Context, o options, use func(rig) error, args ...string) error {
	lab, err := labrun.NewScratchOf(ctx, o.scratch, name, 1, func(l *labrun.Lab) {
		l.Args = append(append(l.Args, "--node-memory", "16384"), args...)
		l.Fermata = cmp.Or(o.fermata, l.Fermata)
	})
	if err != nil {
		return err
	}
	return errors.Join(use(rig{lab, o.guestDir}), lab.End())
}

// filled returns guests whose memory is almost full.
func filled(count, mib int) guests.Cluster {
	if mib > 2048 { // with memory above 4 GiB in its address space, Linux also reserves bounce buffers
		mib -= 160
	}
	return guests.Cluster{Count: count, Work: guests.RunDirty, Tick: time.Minute, Writer: guests.Writer{
		MiB: 16, Rate: 20, BallastMiB: (mib - leastMiB + 16) * 95 / 100, Every: 10 * time.Millisecond,
	}}
}

// prepare boots a cluster, calls meanwhile, takes a checkpoint, stops the cluster, and returns the checkpoint.
func (x rig) prepare(
	ctx context.Context, cluster string, mib int, app guests.Cluster, meanwhile func() error,
) (string, error) {
	spec, err := labrun.Spec(cluster, x.guestDir, mib, app)
	if err != nil {
		return "", err
	}
	if err := x.Bring(ctx, cluster, spec); err != nil {
		return "", err
	}
	if meanwhile != nil {
		if err := meanwhile(); err != nil {
			return "", err
		}
	}
	if err := x.awaitLines(ctx, cluster, app.Count); err != nil {
		return "", err
	}
	taken, err := x.Checkpoint(ctx, &api.CheckpointRequest{Cluster: cluster})
	if err != nil {
		return "", err
	}
	return taken.GetId(), x.fermata(ctx, "cluster", "stop", cluster)
}

func (x rig) fermata(ctx context.Context, args ...string) error {
	return x.Command(ctx, io.Discard, nil, args...)
}

// step is a step of a measurement.
type step func(context.Context) error

func inOrder(ctx context.Context, steps ...step) error {
	for _, s := range steps {
		if err := s(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (x rig) do(args ...string) step {
	return func(ctx context.Context) error { return x.fermata(ctx, args...) }
}

func (s series) timed(arm string, f step) step {
	return func(ctx context.Context) error {
		defer s.since(arm, time.Now())
		return f(ctx)
	}
}

// back returns a command that restores count guests of a cluster in one way. It ends when all have reported.
func (x rig) back(cluster string, count int, way string, args ...string) step {
	return func(ctx context.Context) error {
		var out struct {
			printed.Restart
			printed.Branches
		}
		if err := x.Command(ctx, io.Discard, &out, append(args, "-o", "json")...); err != nil {
			return err
		}
		for _, b := range out.Branches.Branches {
			out.Loads = append(out.Loads, b.Loads...)
		}
		for _, load := range out.Loads {
			if load.Way != way {
				return fmt.Errorf("guest %s was restored %s (%s), want %s", load.Guest, load.Way, load.Reason, way)
			}
		}
		return x.awaitLines(ctx, cluster, count)
	}
}

func (x rig) guestsDir() string { return filepath.Join(x.Dir, "nodes", "n1", "state", "guests") }

func (x rig) guestDirOf(cluster string, i int) string {
	return filepath.Join(x.guestsDir(), cluster+"."+guests.Name(i))
}

// console returns the path of a guest's console, which is empty at the beginning of each incarnation.
func (x rig) console(cluster string, i int) string {
	return qemu.OutputPaths(x.guestDirOf(cluster, i))[0]
}

func (x rig) awaitLines(ctx context.Context, cluster string, count int) error {
	for i := 1; i <= count; i++ {
		if err := awaitLine(ctx, x.console(cluster, i)); err != nil {
			return err
		}
	}
	return nil
}

// arrived returns when no memory is missing on the node. It calls look meanwhile, unless that is nil.
func (x rig) arrived(look func()) step {
	return func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, lineBudget)
		defer cancel()
		return wait.Until(ctx, 20*time.Millisecond, func() (bool, error) {
			if look != nil {
				look()
			}
			jobs, err := filepath.Glob(filepath.Join(x.guestsDir(), "*", "memory-*"))
			return len(jobs) == 0, err
		})
	}
}

// pause lets the guests work for a while.
func pause(d time.Duration) step { return func(ctx context.Context) error { return wait.For(ctx, d) } }

// awaitLine returns when a guest has reported that its memory is intact.
func awaitLine(ctx context.Context, console string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, lineBudget, fmt.Errorf("%s has no report after %s", console, lineBudget))
	defer cancel()
	return wait.Until(ctx, 2*time.Millisecond, func() (bool, error) {
		report, err := labrun.Load(console)
		return report != nil, err
	})
}
