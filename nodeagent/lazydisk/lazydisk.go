// Package lazydisk looks after the disks that guests use before the node has copied them. It keeps the
// filler process running, reports how far the disks have come, and makes QEMU use each file directly
// once it is complete. It does the same for memory; see memory.go.
package lazydisk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"fermata/nodeagent/filler"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/storage"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
	"fermata/vmm"
)

const (
	// syncEvery is the interval between calls to the filler while there are lazy disks. QEMU tries to
	// connect again after a second, and should then find the successor of a filler that has died.
	syncEvery = 200 * time.Millisecond
	// switchBudget bounds the switch to a complete file, which flushes the guest's disks.
	switchBudget = 30 * time.Second
	// switchRetry is the pause after a switch has failed.
	switchRetry = 2 * time.Second
)

// Config configures Disks.
type Config struct {
	Host           *guest.Host
	Storage        *storage.Repository
	BytesPerSecond int64 // limit for copying in the background; 0: none
}

// Disks are the lazy disks of a node.
//
// Concurrency: safe for use by several goroutines.
type Disks struct {
	cfg     Config              // immutable
	calling *semaphore.Weighted // weight 1; held during a call to the filler
	last    atomic.Pointer[outcome]
	// finishing has weight 1. It is held to end a job for memory, or to connect to one, and is taken before calling.
	finishing *semaphore.Weighted

	yielding, hurrying atomic.Int32 // number of callers that want this pace
}

// outcome is the result of a call to the filler. It is immutable.
type outcome struct {
	reports map[string]filler.Report // of the last call that has succeeded
	err     error
}

// idle reports whether the node certainly had no lazy disks.
func (o *outcome) idle() bool { return o.err == nil && len(o.reports) == 0 }

var errNotAsked = errors.New("the disk filler has not answered yet")

// New returns the lazy disks of a node.
func New(cfg Config) *Disks {
	d := &Disks{cfg: cfg, calling: semaphore.NewWeighted(1), finishing: semaphore.NewWeighted(1)}
	d.last.Store(&outcome{err: errNotAsked})
	return d
}

// Serve has a file served to a guest that is about to be launched. It returns the
// qemu.Image.Server of the file. The job ends at the latest when the guest's directory is removed.
func (d *Disks) Serve(ctx context.Context, g *guest.Guest, job filler.Job) (server string, err error) {
	if server, err = job.Submit(g.Dir); err != nil {
		return "", err
	}
	now := d.sync(ctx)
	if now.err != nil {
		return "", now.err
	}
	if r := now.reports[server]; !r.Served {
		return "", fmt.Errorf("the disk filler cannot serve %s: %s", job.Path, r.Problem)
	}
	return server, failpoint.Inject(ctx, failpoint.AgentAfterServeDisk)
}

// Yield makes the background give way until done is called.
func (d *Disks) Yield() (done func()) {
	d.yielding.Add(1)
	return func() { d.yielding.Add(-1) }
}

// Forget makes the filler close the files of guests that were removed, so that their space is free. If
// that takes long, Run completes it.
func (d *Disks) Forget(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, guest.StatusBudget)
	defer cancel()
	d.update(ctx)
}

// update calls the filler if there were lazy disks.
func (d *Disks) update(ctx context.Context) {
	if !d.last.Load().idle() {
		d.sync(ctx)
	}
}

func (d *Disks) sync(ctx context.Context) *outcome {
	if err := d.calling.Acquire(ctx, 1); err != nil {
		return &outcome{err: err}
	}
	defer d.calling.Release(1)
	before, log := d.last.Load(), d.cfg.Host.Log
	reports, err := filler.Client{GuestsDir: d.cfg.Host.GuestsDir(), Log: log}.Sync(ctx, d.settings(ctx))
	if err != nil {
		reports = before.reports
		if ctx.Err() != nil { // that says nothing about the filler
			return &outcome{reports, err}
		}
		if fmt.Sprint(before.err) != err.Error() {
			log.Error("cannot reach the disk filler", "error", err)
		}
	}
	for dir, r := range reports {
		if r.Problem != "" && before.reports[dir].Problem == "" {
			log.Error("data of a lazy disk or of memory does not arrive", "job", dir, "disk", r.Disk, "reason", r.Problem)
		}
		if was := before.reports[dir].Memory; r.Memory.Waiting != was.Waiting || r.Memory.Damaged != was.Damaged {
			defer d.cfg.Host.Tell()
		}
	}
	now := &outcome{reports, err}
	d.last.Store(now)
	return now
}

func (d *Disks) settings(ctx context.Context) filler.Settings {
	s := filler.Settings{BytesPerSecond: d.cfg.BytesPerSecond}
	if repo, err := d.cfg.Storage.Within(ctx); err == nil {
		cfg := repo.Config()
		if s.Repository, s.Tier = cfg.Dir, cfg.TierDir; cfg.Key != nil {
			s.Key = cfg.Key.Text()
		}
	}
	if d.hurrying.Load() > 0 {
		s.Pace = filler.Hurry
	} else if d.yielding.Load() > 0 {
		s.Pace = filler.Yield
	}
	return s
}

// Run looks after the lazy disks until ctx ends. The filler keeps running.
func (d *Disks) Run(ctx context.Context) {
	var wg sync.WaitGroup
	// They run side by side, because a switch waits for a filler that has died.
	for _, work := range []func(context.Context){d.update, d.switchAll, d.completeFinished, d.finishAll} {
		wg.Go(func() {
			for work(ctx); wait.For(ctx, d.pause()) == nil; {
				work(ctx)
			}
		})
	}
	wg.Wait()
}

// switchAll makes all guests use those of their files directly that are complete.
func (d *Disks) switchAll(ctx context.Context) {
	now := d.last.Load()
	if now.err != nil || now.idle() {
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, c := range d.cfg.Host.Clusters() {
		for _, g := range c.Guests() {
			wg.Go(func() {
				err := d.switchGuest(ctx, g, now.reports)
				if err != nil && ctx.Err() == nil && !errors.Is(err, vmm.ErrGone) && !errors.Is(err, vmm.ErrDetached) {
					d.cfg.Host.Log.Warn("cannot switch a lazy disk to its complete file yet", "cluster", c.Name, "guest", g.Spec.Name, "error", err)
					_ = wait.For(ctx, switchRetry)
				}
			})
		}
	}
}

func (d *Disks) switchGuest(ctx context.Context, g *guest.Guest, reports map[string]filler.Report) error {
	if g.Marks().Frozen { // its monitor would hold up the other guests
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, switchBudget)
	defer cancel()
	dirs, err := filler.JobsOf(g.Dir)
	if err != nil {
		return err
	}
	// QEMU's main loop waits for all requests during a switch, so none may depend on the repository.
	for _, dir := range dirs {
		if !reports[dir].Complete {
			return nil
		}
	}
	for _, dir := range dirs {
		if err := failpoint.Inject(ctx, failpoint.AgentBeforeSwitchDisk); err != nil {
			return err
		}
		if done, err := g.Machine.LeaveServer(ctx, dir); !done {
			return err
		}
		if err := failpoint.Inject(ctx, failpoint.AgentAfterSwitchDisk); err != nil {
			return err
		}
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
	}
	if len(dirs) > 0 {
		d.cfg.Host.Log.Info("lazy disks are complete", "cluster", g.Cluster, "guest", g.Spec.Name)
		d.cfg.Host.Tell()
	}
	return nil
}

// completeFinished lets the filler complete the overlays of guests that have powered off, and ends their jobs then.
func (d *Disks) completeFinished(ctx context.Context) {
	for _, c := range d.cfg.Host.Clusters() {
		for _, g := range c.Finished() {
			dirs, _ := filler.JobsOf(g.Dir) // Status reports the error
			if len(dirs) > 0 && d.last.Load().idle() {
				d.sync(ctx)
			}
			for _, dir := range dirs {
				if !d.last.Load().reports[dir].Complete {
					continue
				}
				if err := os.RemoveAll(dir); err != nil {
					d.cfg.Host.Log.Warn("cannot end the job of a complete disk", "job", dir, "error", err)
				}
			}
		}
	}
}

// Status describes the lazy disks of a guest.
type Status struct {
	// MissingBytes is the data that the node has not copied yet. It is 0 only if the guest no longer
	// depends on the filler and the repository.
	MissingBytes int64
	Problem      string // why data does not arrive, and what to do; or empty

	overlaysLack bool // an overlay is not complete
	dormant      bool // all problems are filler.Report.Dormant
}

// Status returns the status of a guest's disks at the last call to the filler.
func (d *Disks) Status(g *guest.Guest) Status { return d.last.Load().statusOf(g) }

func (o *outcome) statusOf(g *guest.Guest) (s Status) {
	if o.idle() && !filler.Outlasts(g.Dir) { // the jobs of a guest that powers off are gone for a moment
		return s
	}
	dirs, err := filler.JobsOf(g.Dir)
	if err == nil && len(dirs) == 0 {
		return s
	}
	for _, dir := range dirs {
		r, known := o.reports[dir]
		s.MissingBytes += r.MissingBytes
		s.overlaysLack = s.overlaysLack || !known || r.Writable && !r.Complete
		if r.Problem != "" && (s.Problem == "" || s.dormant) {
			s.dormant = r.Dormant
			s.Problem = fmt.Sprintf("data of lazy disk %s does not arrive: %s", r.Disk, r.Problem)
		}
	}
	if err := errors.Join(err, o.err); err != nil {
		s.Problem, s.dormant = "its lazy disks are not being served: "+text.OneLine(err), false
	}
	s.MissingBytes = max(s.MissingBytes, 1)
	return s
}

// Ready returns an error if a guest must not be paused now. QEMU would wait for the guest's requests
// to its lazy disks or memory, and nothing could resume the guest meanwhile.
func (d *Disks) Ready(ctx context.Context, g *guest.Guest) error {
	_, err := d.look(ctx, g)
	if err == nil {
		_, err = d.lookAtMemory(ctx, g)
	}
	return err
}

// look returns the present status of a guest's disks, and their problem as an error.
func (d *Disks) look(ctx context.Context, g *guest.Guest) (Status, error) {
	if d.Status(g).MissingBytes == 0 {
		return Status{}, nil
	}
	s := d.sync(ctx).statusOf(g)
	if s.Problem != "" && !s.dormant {
		return s, fault.New(fault.Unavailable, "%s", s.Problem)
	}
	return s, nil
}

// AwaitOverlays returns when the files of a guest's overlays are complete, so that they can be copied.
// The filler works at full speed meanwhile. AwaitOverlays gives up after patience.
func (d *Disks) AwaitOverlays(ctx context.Context, g *guest.Guest, patience time.Duration) error {
	if s, err := d.look(ctx, g); err != nil || !s.overlaysLack {
		return err
	}
	d.hurrying.Add(1)
	defer d.hurrying.Add(-1)
	begun := time.Now()
	return wait.Until(ctx, syncEvery, func() (bool, error) {
		s, err := d.look(ctx, g)
		if err == nil && s.overlaysLack && time.Since(begun) > patience {
			err = fault.New(fault.Busy, "the disks of guest %s cannot be copied yet, because node %s still lacks %d MiB of them; try again when `fermata cluster show %s` reports nothing missing",
				g.Spec.Name, d.cfg.Host.Node, s.MissingBytes>>20, g.Cluster)
		}
		return !s.overlaysLack, err
	})
}

// MissingBytes returns how much of all disks and memory had not arrived at the last call to the filler.
func (d *Disks) MissingBytes() (n uint64) {
	for _, r := range d.last.Load().reports {
		n += uint64(max(r.MissingBytes, r.Memory.MissingBytes))
	}
	return n
}
