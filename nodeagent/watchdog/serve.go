package watchdog

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"fermata/vmm/descriptor"
	"fermata/vmm/uffd"
)

// copyOf returns a copy of a descriptor of the agent.
func copyOf(agent, fd int) (*os.File, error) {
	own, err := descriptor.Take(agent, fd)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(own), "monitor connection of the agent"), nil
}

// hold is one rescue that the watchdog may have to carry out: it resumes a guest or revokes the
// tracking of its writes.
type hold struct {
	key    string
	due    time.Time // when the next attempt is due
	busy   bool      // an attempt is in progress
	err    error     // result of the last attempt
	do     func(ctx context.Context, agentLives bool) error
	watch  bool // revokes tracking: due only while the agent hangs, and done after one success
	misses int  // of a watch: checks without a request after which the agent hangs
}

type attempt struct {
	hold *hold
	err  error
}

// Rescue holds the actions of a watchdog. They must be idempotent, return in bounded time, and be
// safe for concurrent use.
type Rescue struct {
	// Resume resumes the guest behind a QMP socket.
	Resume func(ctx context.Context, socket string) error
	// Revoke is uffd.Revoke.
	Revoke func(holder, fd int, ranges []uffd.Range) error
}

// resumeThrough resumes a guest. If the hanging agent occupies the guest's only monitor connection,
// resumeThrough sends the command through a copy of that connection. It cannot read the reply there,
// so it does not know whether the command succeeded. Serve repeats it until the agent sends another
// request for the guest.
func (r Rescue) resumeThrough(ctx context.Context, agent, fd int, socket string, agentLives bool) error {
	if fd < 0 || !agentLives {
		return r.Resume(ctx, socket)
	}
	conn, err := copyOf(agent, fd)
	if err != nil {
		return err
	}
	// The agent's commands never have ID 0, so package qmp ignores the reply.
	command := []byte(`{"execute":"cont","id":0}` + "\n")
	// A hanging QEMU reads nothing, so its socket may be full. Serve then tries again.
	err = descriptor.With(conn, func(fd int) error {
		_, err := unix.SendmsgN(fd, command, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		return os.NewSyscallError("sendmsg", err)
	})
	return errors.Join(err, conn.Close())
}

// Serve carries out the requests on r. When r ends, it resumes all guests that are still held and
// returns. It repeats failed attempts, after the end of r for at most lastBudget. The returned error
// lists the attempts that never succeeded.
func Serve(ctx context.Context, r io.Reader, rescue Rescue) error {
	requests := make(chan request)
	readErr := make(chan error, 1)
	agent := os.Getppid()
	go func() { readErr <- readRequests(r, requests) }()

	holds := map[string]*hold{}
	attempts := make(chan attempt)
	missed, looked := 0, time.Now() // number of checks since the agent's last request; time of the newest
	var end time.Time               // when to stop retrying; zero while the agent lives
	var lost []error
	wake := time.NewTimer(0)
	defer wake.Stop()
	for busy := 0; requests != nil || len(holds) > 0 || busy > 0; {
		now := time.Now()
		next := time.Hour
		for _, h := range holds {
			if h.watch {
				next = min(next, looked.Add(beatEvery).Sub(now))
			}
			switch left := h.due.Sub(now); {
			case h.busy, h.watch && missed < h.misses:
			case left > 0:
				next = min(next, left)
			default:
				h.busy = true
				busy++
				lives := requests != nil
				go func() { attempts <- attempt{h, h.do(ctx, lives)} }()
			}
		}
		wake.Reset(next)
		select {
		case req, ok := <-requests:
			if !ok {
				requests, end = nil, time.Now().Add(lastBudget)
				for key, h := range holds {
					h.due = time.Time{}
					if h.watch { // the kernel closed the userfaultfd when the agent died
						delete(holds, key)
					}
				}
				break
			}
			missed, looked = 0, time.Now()
			switch req.Do {
			case doHold:
				holds[req.Socket] = &hold{
					key: req.Socket, due: looked.Add(req.Budget),
					do: func(ctx context.Context, lives bool) error {
						return rescue.resumeThrough(ctx, agent, req.FD, req.Socket, lives)
					},
				}
			case doRelease:
				delete(holds, req.Socket)
			case doWatch:
				key := watchKey(req.ID)
				holds[key] = &hold{key: key, watch: true, misses: missesWithin(req.Budget), do: func(context.Context, bool) error {
					return rescue.Revoke(agent, req.FD, req.Ranges)
				}}
			case doUnwatch:
				delete(holds, watchKey(req.ID))
			}
		case a := <-attempts:
			busy--
			h := a.hold
			h.busy, h.err, h.due = false, a.err, time.Now().Add(againEvery)
			switch {
			case holds[h.key] != h: // released or replaced meanwhile
			case h.watch:
				if h.err == nil {
					delete(holds, h.key)
				}
			case requests != nil: // the agent may still pause the guest, so keep the hold
			case h.err == nil:
				delete(holds, h.key)
			case time.Now().After(end), hasEnded(h.err):
				delete(holds, h.key)
				lost = append(lost, h.err)
			}
		case <-wake.C:
			if now := time.Now(); now.Sub(looked) >= beatEvery {
				missed, looked = missed+1, now
			}
		}
	}
	return errors.Join(append(lost, <-readErr)...)
}

// hasEnded reports whether an attempt has failed because no QEMU listens any more. A further attempt could reach the
// guest's next QEMU, which has the same socket, and let it run before it is restored.
func hasEnded(err error) bool {
	return errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, unix.ENOENT)
}

// missesWithin returns after how many checks the agent counts as hanging, if guests may wait for it for budget. One
// check is too few, because a heartbeat may be a little late.
func missesWithin(budget time.Duration) int { return min(max(int(budget/beatEvery), 2), misses) }

// watchKey returns the key of a watch, which cannot be equal to a socket's path.
func watchKey(id int) string { return fmt.Sprintf("watch %d", id) }
