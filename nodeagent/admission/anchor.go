package admission

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// An anchor is a process that a job runs on each of its nodes. Guests join its control groups, so Fermata need not
// know how a batch system names them. The anchor locks one byte of the anchor file, whose offset is the attempt.
// The kernel tells the agent who holds the lock (F_GETLK in fcntl(2)), and drops it when the process ends.
//
// The process that leads the attempt locks the byte at leadByte.
const leadByte = 0

const pollPause = 50 * time.Millisecond

// ErrHeld means that another process of the job has the lock.
var ErrHeld = errors.New("another process of the job does that already")

// Lock is held until it is closed or its process ends. A process can have only one for each job.
type Lock struct {
	file *os.File
	job  Job
}

// Close drops the lock.
func (l Lock) Close() error { return l.file.Close() }

// Anchor makes the calling process the anchor of an attempt, which must be positive.
func (j Job) Anchor(attempt int64) (Lock, error) { return j.lock(attempt) }

// Lead marks the calling process as the one that leads an attempt. The anchor of its node outlasts it, because
// its certificate needs an anchor.
func (j Job) Lead() (Lock, error) { return j.lock(leadByte) }

func (j Job) lock(offset int64) (Lock, error) {
	f, err := os.OpenFile(j.path(anchorFile), os.O_RDWR, 0)
	if err != nil {
		return Lock{}, fault.Wrap(fault.Denied, err, "job %s", j.ID)
	}
	err = unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: offset, Len: 1})
	if errors.Is(err, unix.EAGAIN) {
		err = fault.Wrap(fault.Busy, ErrHeld, "")
	}
	if err != nil {
		return Lock{}, errors.Join(err, f.Close())
	}
	return Lock{f, j}, nil
}

// Anchored reports whether another process is the anchor of an attempt on this node. The holder of a lock must not
// call Job.Attempt instead, because closing any descriptor of a file drops the locks on it.
func (l Lock) Anchored(attempt int64) (bool, error) {
	held := unix.Flock_t{Type: unix.F_WRLCK, Start: attempt, Len: 1}
	err := unix.FcntlFlock(l.file.Fd(), unix.F_GETLK, &held)
	return err == nil && held.Type != unix.F_UNLCK, err
}

// AwaitIdle waits until the job has neither guests nor its leading process on this node.
func (l Lock) AwaitIdle(ctx context.Context) error {
	return wait.Until(ctx, pollPause, func() (bool, error) {
		led, err := l.Anchored(leadByte)
		return !led && len(l.job.guests()) == 0, err
	})
}

// Led reports whether another process on this node leads the job.
func (l Lock) Led() bool {
	led, _ := l.Anchored(leadByte) // it fails only for a closed file
	return led
}

// HasGuests reports whether the job has any on this node.
func (l Lock) HasGuests() bool { return len(l.job.guests()) > 0 }

// Attempt returns the attempt whose anchor runs, and the anchor's process ID. The attempt is nil if there is none.
func (j Job) Attempt() (attempt *api.Job, pid int, err error) {
	f, err := os.Open(j.path(anchorFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, 0, nil
	}
	if err != nil {
		return nil, 0, err
	}
	defer f.Close()
	held := unix.Flock_t{Type: unix.F_WRLCK, Start: leadByte + 1}
	if err := unix.FcntlFlock(f.Fd(), unix.F_GETLK, &held); err != nil || held.Type == unix.F_UNLCK || held.Start == leadByte {
		return nil, 0, err
	}
	// A lock can outlive its process ID, and the user could pass the file to somebody else.
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", held.Pid))
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ESRCH) { // without it, there is no anchor
		return nil, 0, err
	}
	if !strings.Contains(string(status), fmt.Sprintf("\nUid:\t%d\t", j.UID)) {
		return nil, 0, nil
	}
	return &api.Job{Uid: j.UID, Id: j.ID, Attempt: uint64(held.Start)}, int(held.Pid), nil
}

// Attempts returns the attempts that have an anchor on this node.
func (d Dir) Attempts() []*api.Job { return new(Roster).Attempts(d) }

// Anchored returns the job of an attempt, and the process ID of its anchor.
//
// On error (unavailable) the attempt does not run on this node.
func (d Dir) Anchored(want *api.Job) (j Job, pid int, err error) {
	if j, err = d.Find(want.GetId()); err != nil {
		return j, 0, err
	}
	is, pid, err := j.Attempt()
	if err == nil && !is.Is(want) {
		err = fault.New(fault.Unavailable, "%s no longer runs on this node", want.Text())
	}
	if err == nil && len(j.Groups) == 0 { // the prolog could not look them up
		j.Groups, err = groupsOf(pid, j.UID)
	}
	return j, pid, err
}
