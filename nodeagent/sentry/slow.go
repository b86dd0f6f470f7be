package sentry

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/fencer"
	"fermata/protocol/wait"
	"fermata/vmm"
	"fermata/vmm/descriptor"
	"fermata/vmm/process"
)

const (
	// period is the time of one run and one stop, unless the run would be shorter than shortestRun.
	period      = 20 * time.Millisecond
	shortestRun = time.Millisecond
	// longestStop keeps the monitor's answers well within guest.StatusBudget.
	longestStop = 200 * time.Millisecond
)

// slow lets QEMU run for only a share of the time, until the deadline. It uses signals, because the monitor's stop
// would also halt the guest's clocks, flush its disks and discard a frame.
func slow(ctx context.Context, qemu *process.Process, o Order) {
	ctx, cancel := context.WithTimeout(ctx, max(o.Deadline-fencer.Now(), o.Least))
	defer cancel()
	if o.Speed == Standstill {
		freeze(ctx, qemu, o)
		return
	}
	run := max(time.Duration(float64(period)*o.Speed), shortestRun)
	var owed time.Duration // sleeps are not exact, so each stop makes up for the errors so far
	for resumed := time.Now(); wait.For(ctx, run) == nil; resumed = time.Now() {
		if hurried(o.Dir) {
			owed = 0
			continue
		}
		owed = min(owed+time.Duration(float64(time.Since(resumed))*(1-o.Speed)/o.Speed), longestStop)
		if owed <= 0 {
			continue
		}
		stopped := time.Now()
		_ = qemu.Signal(unix.SIGSTOP) // fails only without the permission that the agent needs, too
		_ = wait.For(ctx, owed)
		_ = qemu.Signal(unix.SIGCONT)
		owed = max(owed-time.Since(stopped), -longestStop)
	}
}

// freeze keeps QEMU stopped until ctx ends, except during Hurry and Thaw.
func freeze(ctx context.Context, qemu *process.Process, o Order) {
	for ; ctx.Err() == nil; _ = wait.For(ctx, period) { // signals fail as in slow
		if hurried(o.Dir) || Thawed(o.Dir) {
			_ = os.Remove(o.Seal) // it may be gone already
			_ = qemu.Signal(unix.SIGCONT)
		} else {
			_ = qemu.Signal(unix.SIGSTOP)
		}
	}
	_ = qemu.Signal(unix.SIGCONT)
}

// Haste lets guests run at full speed. The nil Haste has no guests.
type Haste struct{ locked []*os.File }

// Hurry lets the guests with these directories run at full speed from the end of their present stop until End, or until
// this process ends. It tells their sentries by a lock on the directory (flock(2)). A guest whose directory cannot be
// locked stays slow.
func Hurry(dirs ...string) *Haste {
	h := &Haste{}
	for _, dir := range dirs {
		f, err := os.Open(dir)
		if err != nil {
			continue
		}
		h.locked = append(h.locked, f)
		// It must not block, because a sentry could be stopped while it looks.
		ctx, cancel := context.WithTimeout(context.Background(), longestStop)
		_ = wait.Until(ctx, shortestRun, func() (bool, error) { return !isLocked(f, unix.LOCK_SH), nil })
		cancel()
	}
	return h
}

// Thaw is like Hurry, but only for guests at Standstill, whose monitors would not answer at all. Its lock is of the
// other kind (F_OFD_SETLK in fcntl(2)).
func Thaw(dirs ...string) *Haste {
	h := &Haste{}
	for _, dir := range dirs {
		if f, err := os.Open(dir); err == nil {
			h.locked = append(h.locked, f)
			_ = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK}) // or the guest stays frozen
		}
	}
	return h
}

// Thawed reports whether Thaw is in force for the guest with a directory.
func Thawed(dir string) bool {
	f, err := os.Open(dir)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }() // nothing was written
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &lock) == nil && lock.Type != unix.F_UNLCK
}

// End lets the sentries slow the guests down again. It is idempotent.
func (h *Haste) End() {
	if h == nil {
		return
	}
	for _, f := range h.locked {
		_ = f.Close() // nothing was written
	}
	h.locked = nil
}

func hurried(dir string) bool {
	f, err := os.Open(dir)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }() // nothing was written
	return isLocked(f, unix.LOCK_EX)
}

// isLocked tries to lock a file until it is closed, and reports whether another lock prevents that.
func isLocked(f *os.File, how int) bool {
	err := descriptor.With(f, func(fd int) error { return unix.Flock(fd, how|unix.LOCK_NB) })
	return errors.Is(err, unix.EWOULDBLOCK)
}

// Wake continues a QEMU that a sentry may have left stopped when it was killed. It is no error if QEMU has ended.
func Wake(qemu process.ID) error {
	return reach(qemu, func(p *process.Process) error { return p.Signal(unix.SIGCONT) })
}

// reach calls do with a process, unless that has ended.
func reach(id process.ID, do func(*process.Process) error) error {
	p, err := id.Open()
	if errors.Is(err, vmm.ErrGone) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(do(p), p.Release())
}
