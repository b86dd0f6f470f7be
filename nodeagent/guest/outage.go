package guest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"fermata/nodeagent/hostfile"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
	"fermata/vmm"
	"fermata/vmm/qemu"
)

const (
	// reopenEvery is the longest time between two attempts to open the base images of a waiting guest.
	reopenEvery = 8 * time.Second

	// longestGuess is the longest time between two attempts that are unlikely to help. Each lets some milliseconds of
	// the guest's time pass, or leaves a descriptor in QEMU, so an outage of days must not see many.
	longestGuess = 15 * time.Minute

	// replaceBudget bounds the time in which QEMU takes new files. It examines them in its main loop.
	replaceBudget = 10 * time.Second
)

// imageReader is a Machine whose guest can wait for its base images.
type imageReader interface {
	ReplaceImages(ctx context.Context, disk string, chain *qemu.Image) error
	ReleaseImages(ctx context.Context) error
	PendingReads() map[string]string
}

var _ imageReader = (*qemu.Machine)(nil)

// readsSharedImages returns the machine of a guest that has base images outside the repository.
func (g *Guest) readsSharedImages() (imageReader, bool) {
	m, ok := g.Machine.(imageReader)
	shared := func(d qemu.Disk) bool { return d.SharedImages() != nil }
	return m, ok && slices.ContainsFunc(g.Machine.State().Config.Disks, shared)
}

// awaitsImage reports whether the guest is to wait for the base image that may have caused the error of its disk.
func awaitsImage(g *Guest, d vmm.DiskError) bool {
	return d.Image != "" && (!d.NoSpace || roomFor(g) > roomLeft)
}

// imageReason is diskReason for a guest that awaits an image.
func imageReason(d vmm.DiskError) string {
	reason := fmt.Sprintf("disk %s: the node cannot read its base image %s", d.Disk, text.Shown(d.Image))
	if d.Unsure {
		reason += ", or cannot use its overlay"
	}
	if d.Cause != "" {
		reason += " (" + text.Shown(d.Cause) + ")"
	}
	return reason
}

// AwaitsImage reports whether the guest is stopped until one of its base images can be read again.
func (g *Guest) AwaitsImage() bool {
	s := g.incarnation.cluster.stallOf(g)
	return s != nil && s.outage != nil
}

// outage is the attempt to resume a guest whose base images have failed. It lasts as long as the guest's stall
// refers to it. It keeps nothing in the journal: the next agent finds the guest stopped, and begins again.
type outage struct {
	begin sync.Once

	// Only the goroutine of outlast uses these:
	mounts     map[string][]uint64 // by disk, the devices of the files that QEMU has got in the latest attempt
	guess      time.Time           // when an attempt that is unlikely to help is due
	guessAfter time.Duration       // time between the latest such attempt and guess
}

// guessDue reports whether an attempt that is unlikely to help is due, and if so counts it.
func (o *outage) guessDue() bool {
	if time.Now().Before(o.guess) {
		return false
	}
	o.guessAfter = min(max(2*o.guessAfter, 2*firstRetry), longestGuess)
	o.guess = time.Now().Add(o.guessAfter)
	return true
}

// attend starts the goroutine that resumes a guest that awaits an image, unless it has one. To recognise an image may
// take minutes.
func (h *Host) attend(ctx context.Context, attendants *sync.WaitGroup, c *Cluster, g *Guest) {
	s := c.stallOf(g)
	if m, ok := g.Machine.(imageReader); ok && s != nil && s.outage != nil {
		s.outage.begin.Do(func() { attendants.Go(func() { h.outlast(ctx, c, g, m, s.outage) }) })
	}
}

// outlast tries to resume a guest until its outage or ctx ends.
func (h *Host) outlast(ctx context.Context, c *Cluster, g *Guest, m imageReader, o *outage) {
	o.mounts = map[string][]uint64{}
	var next time.Time
	pause := firstRetry
	_ = wait.Until(ctx, stallPoll/4, func() (bool, error) { // ends only with ctx
		if !c.has(g, o) {
			return true, nil
		}
		if time.Now().After(next) {
			h.revive(ctx, c, g, m, o)
			next, pause = time.Now().Add(pause), min(2*pause, reopenEvery)
		}
		return false, nil
	})
	ctx, cancel := context.WithTimeout(ctx, replaceBudget)
	defer cancel()
	if err := m.ReleaseImages(ctx); err != nil {
		h.Log.Debug("old base images may still be open", "cluster", c.Name, "guest", g.Spec.Name, "error", err)
	}
}

// revive makes one attempt to resume a guest that awaits its images.
func (h *Host) revive(ctx context.Context, c *Cluster, g *Guest, m imageReader, o *outage) {
	asking, cancel := context.WithTimeout(ctx, replaceBudget)
	defer cancel()
	disks, err := g.Machine.DiskErrors(asking)
	if err != nil || len(disks) == 0 {
		return
	}
	now := stallFor(g, disks)
	unsure := slices.ContainsFunc(disks, func(d vmm.DiskError) bool { return d.Unsure && !d.NoSpace })
	if unsure && flushFails(ctx, g) {
		now.outage, now.class, now.spoilt, now.reason = nil, fault.Invalid, true, spoiltReason
	}
	if now.outage == nil {
		h.amend(c, g, o, func(s *stall) { *s = *now })
		return
	}
	var problems []string
	var mismatch bool
	guess := sync.OnceValue(o.guessDue)
	for _, d := range disks {
		if !awaitsImage(g, d) {
			continue
		}
		if err := h.reopen(ctx, g, m, o, d.Disk, guess); err != nil {
			problems = append(problems, text.OneLine(err))
			mismatch = mismatch || fault.ClassOf(err) == fault.Mismatch && !errors.Is(err, hostfile.ErrOtherFile)
		}
	}
	if ctx.Err() != nil {
		return
	}
	h.amend(c, g, o, func(s *stall) { s.reason = strings.Join(append([]string{now.reason}, problems...), "; ") })
	// The file may have been deleted or replaced, and QEMU's descriptor may work again.
	if len(problems) == 0 || !mismatch && guess() {
		err := h.resume(ctx, c, g, o)
		h.Log.Debug("tried to resume a guest that awaits an image", "cluster", c.Name, "guest", g.Spec.Name, "error", err)
	}
}

// reopen gives QEMU new descriptors for the base images of a disk. If the ones that it has just got did not help,
// others of the same mounts are only a guess.
func (h *Host) reopen(ctx context.Context, g *Guest, m imageReader, o *outage, disk string, guess func() bool) error {
	before := o.mounts[disk]
	delete(o.mounts, disk)
	chain, err := h.Images.Reopen(ctx, g.Cluster, g.Spec, disk, &g.Bases)
	if err != nil {
		return err
	}
	defer h.Images.Close(chain)
	var mounts []uint64
	for image := chain; image != nil; image = image.Backing {
		mounts = append(mounts, image.Shared.Device)
	}
	if !slices.Equal(mounts, before) || guess() {
		ctx, cancel := context.WithTimeout(ctx, replaceBudget)
		defer cancel()
		if err := m.ReplaceImages(ctx, disk, chain); err != nil {
			return err
		}
	}
	o.mounts[disk] = mounts
	return nil
}

// resume resumes a guest, unless something else has happened to it during the attempt.
func (h *Host) resume(ctx context.Context, c *Cluster, g *Guest, o *outage) error {
	ctx, cancel := context.WithTimeout(ctx, ResumeBudget)
	defer cancel()
	if err := g.TakeTurn(ctx); err != nil {
		return err
	}
	defer g.EndTurn()
	if status, err := g.Machine.Status(ctx); err != nil || status != vmm.StatusIOError {
		return err
	}
	if !c.Running() || !c.has(g, o) {
		return errors.New("it is being stopped or rolled back")
	}
	return g.Machine.Continue(ctx)
}

// has reports whether a guest still has an outage.
func (c *Cluster) has(g *Guest, o *outage) bool {
	s := c.stallOf(g)
	return s != nil && s.outage == o
}

// amend changes the stall of a guest that still has an outage, and reports a new reason.
func (h *Host) amend(c *Cluster, g *Guest, o *outage, change func(*stall)) {
	c.mu.Lock()
	was := g.stall
	if was == nil || was.outage != o {
		c.mu.Unlock()
		return
	}
	now := *was
	change(&now)
	g.stall = &now
	c.mu.Unlock()
	if now.reason != was.reason {
		h.reportStall(g, &now)
	}
}
