package lazydisk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"fermata/nodeagent/filler"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/pager"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
	"fermata/vmm/uffd"
)

// memoryEvery takes the place of syncEvery while memory is arriving. A guest stands still without the filler.
const memoryEvery = 80 * time.Millisecond

// ServeMemory has the filler prepare to fill the memory of a guest that is about to be launched. It returns the
// directory of the job, for pager.Target.
func (d *Disks) ServeMemory(ctx context.Context, g *guest.Guest, job filler.Job) (dir string, err error) {
	if dir, err = job.Submit(g.Dir); err != nil {
		return "", err
	}
	now := d.sync(ctx)
	if r := now.reports[dir]; now.err == nil && !r.Served {
		return "", fmt.Errorf("the filler cannot serve memory: %s", r.Problem)
	}
	return dir, now.err
}

// pause returns the time until the next call to the filler.
func (d *Disks) pause() time.Duration {
	for _, r := range d.last.Load().reports {
		if r.Disk == "" {
			return memoryEvery
		}
	}
	return syncEvery
}

// Memory describes the memory of a guest at the last call to the filler, and says why data does not arrive. The result
// is nil if the memory was not restored lazily.
func (d *Disks) Memory(g *guest.Guest) (_ *api.MemoryArrival, problem string) {
	return d.last.Load().memoryOf(g)
}

func (o *outcome) memoryOf(g *guest.Guest) (_ *api.MemoryArrival, problem string) {
	if final := g.Arrived.Load(); final != nil || o.idle() {
		return final, ""
	}
	dir, err := filler.MemoryDirOf(g.Dir)
	if err == nil && dir == "" {
		return g.Arrived.Load(), "" // the job may just have ended
	}
	r := o.reports[dir]
	m := arrivalOf(r.Memory)
	if r.Complete {
		return m, ""
	}
	m.MissingBytes = max(m.MissingBytes, 1)
	if err := errors.Join(err, o.err); err != nil && !errors.Is(err, errNotAsked) {
		m.Waiting = true
		return m, "its memory is not being served: " + text.OneLine(err)
	}
	if r.Problem != "" {
		problem = "its memory does not arrive: " + r.Problem
	}
	return m, problem
}

func arrivalOf(p pager.Progress) *api.MemoryArrival {
	return &api.MemoryArrival{
		MissingBytes: uint64(p.MissingBytes), Faults: uint64(p.Faults), DemandedBytes: uint64(p.DemandedBytes),
		LoadedBytes: uint64(p.LoadedBytes), LongestWaitUs: uint64(p.LongestWait.Microseconds()),
		Waiting: p.Waiting, Damaged: p.Damaged,
	}
}

// lookAtMemory returns how many bytes of a guest's memory are missing now, and their problem as an error.
func (d *Disks) lookAtMemory(ctx context.Context, g *guest.Guest) (missing uint64, err error) {
	if m, _ := d.Memory(g); m.GetMissingBytes() == 0 {
		return 0, nil
	}
	m, problem := d.sync(ctx).memoryOf(g)
	if problem != "" {
		err = fault.New(fault.Unavailable, "%s", problem)
	}
	return m.GetMissingBytes(), err
}

// AwaitMemory returns when all memory of a guest has arrived, so that it can be copied. The filler works at full speed
// meanwhile. AwaitMemory gives up after patience.
func (d *Disks) AwaitMemory(ctx context.Context, g *guest.Guest, patience time.Duration) error {
	d.hurrying.Add(1)
	defer d.hurrying.Add(-1)
	begun := time.Now()
	err := wait.Until(ctx, memoryEvery, func() (bool, error) {
		missing, err := d.lookAtMemory(ctx, g)
		if err == nil && missing > 0 && time.Since(begun) > patience {
			err = fault.New(fault.Busy, "the memory of guest %s cannot be copied yet, because node %s still lacks %d MiB of "+
				"it; use --mode live, or try again later", g.Spec.Name, d.cfg.Host.Node, missing>>20)
		}
		return missing == 0, err
	})
	if err != nil {
		return err
	}
	return d.finishMemory(ctx, g)
}

// UnlessDamaged calls work, which makes QEMU read the guest's memory. If QEMU then waits for a damaged page, it ends
// the context of work, and returns an error of class corrupt.
func (d *Disks) UnlessDamaged(ctx context.Context, g *guest.Guest, work func(context.Context) error) error {
	if m, _ := d.Memory(g); m.GetMissingBytes() == 0 {
		return work(ctx)
	}
	working, end := context.WithCancel(ctx)
	var damage error
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		for damage == nil && wait.For(working, memoryEvery) == nil {
			if m, problem := d.Memory(g); m.GetDamaged() && m.GetWaiting() {
				damage = fault.New(fault.Corrupt, "guest %s: %s", g.Spec.Name, problem)
				end()
			}
		}
	}()
	err := work(working)
	end()
	if <-watched; err != nil && damage != nil {
		return damage
	}
	return err
}

// Link returns the link for tracking the writes to a guest's memory, or nil if none of that is missing. The memory
// can then be tracked like any other.
func (d *Disks) Link(ctx context.Context, g *guest.Guest) (*pager.Link, error) {
	if d.last.Load().idle() {
		return nil, nil
	}
	if err := d.finishing.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer d.finishing.Release(1)
	dir, job, err := filler.MemoryJobOf(g.Dir)
	if err != nil || dir == "" {
		return nil, err
	}
	link, err := pager.Dial(ctx, dir, *job.Memory)
	if err != nil && !errors.Is(err, pager.ErrArrived) && d.sync(ctx).err == nil { // it may have died
		link, err = pager.Dial(ctx, dir, *job.Memory)
	}
	if errors.Is(err, pager.ErrArrived) {
		return nil, d.endMemoryJob(ctx, g, dir, d.sync(ctx).reports[dir])
	}
	return link, err
}

// finishAll ends the jobs of all guests whose memory has arrived.
func (d *Disks) finishAll(ctx context.Context) {
	arrived := func(r filler.Report) bool { return r.Complete && r.Disk == "" }
	if !slices.ContainsFunc(slices.Collect(maps.Values(d.last.Load().reports)), arrived) {
		return
	}
	for _, c := range d.cfg.Host.Clusters() {
		for _, g := range c.Guests() {
			if err := d.finishMemory(ctx, g); err != nil && ctx.Err() == nil {
				d.cfg.Host.Log.Warn("cannot end the job for memory that has arrived", "cluster", c.Name, "guest", g.Spec.Name,
					"error", err)
				_ = wait.For(ctx, switchRetry)
			}
		}
	}
}

// finishMemory ends the job for a guest's memory, if that has arrived.
func (d *Disks) finishMemory(ctx context.Context, g *guest.Guest) error {
	if err := d.finishing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer d.finishing.Release(1)
	dir, err := filler.MemoryDirOf(g.Dir)
	if r := d.last.Load().reports[dir]; err == nil && r.Complete {
		return d.endMemoryJob(ctx, g, dir, r)
	}
	return err
}

// endMemoryJob makes QEMU and the filler close their userfaultfd. From then on, the guest survives the agent's death
// without any help.
//
// Preconditions: all memory has arrived, and the caller holds finishing.
func (d *Disks) endMemoryJob(ctx context.Context, g *guest.Guest, dir string, last filler.Report) error {
	if err := uffd.Uproot(ctx, g.Machine.PID()); err != nil {
		return err
	}
	last.Memory.MissingBytes = 0
	g.Arrived.Store(arrivalOf(last.Memory))
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	d.cfg.Host.Log.Info("memory has arrived", "cluster", g.Cluster, "guest", g.Spec.Name, "faults", last.Memory.Faults)
	d.cfg.Host.Tell()
	return d.sync(ctx).err
}
