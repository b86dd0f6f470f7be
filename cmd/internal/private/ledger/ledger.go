// Package ledger decides which attempt has the checkpoints of a job that brings its own coordinator, and keeps what
// that coordinator's etcd would have to remember for the next one. It needs only a directory that all attempts see,
// with hard links, but without locks or a common clock.
//
// The directory has numbered entries, of which the highest counts. Its writer has the job. To add an entry, a process
//
//  1. creates a temporary file,
//  2. reads the highest entry, and gives up unless that is the one it expects,
//  3. links the file to the next number, which fails if that exists,
//  4. removes all temporary files, and then the older entries.
//
// So of two writers that have read the same entry, only one succeeds, however long the other is delayed: the next
// number is free again only after the other's temporary file has gone.
package ledger

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"sync/atomic"
	"time"

	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// Times are those of the protocol. All attempts of a job need the same.
type Times struct {
	// Watch is the pause between two looks of the holder. A newcomer waits for two and a half of them for an answer.
	Watch time.Duration
	// Trust is how long Confirm relies on a look.
	Trust time.Duration
}

// Usual are the Times outside tests.
var Usual = Times{Watch: 5 * time.Second, Trust: time.Second}

// ioBudget bounds the wait for a file system that hangs. The guests must be stopped even then.
const ioBudget = 30 * time.Second

// ErrDeposed says that another attempt has taken the job.
var ErrDeposed = errors.New("another attempt has taken over the job's checkpoints, or they have been removed")

// Ledger is the right of one attempt to commit checkpoints and to deliver results.
//
// Concurrency: safe for use by several goroutines.
type Ledger struct {
	dir   directory
	times Times
	own   holder

	deposed   context.Context
	depose    context.CancelCauseFunc
	trustFrom time.Time                 // a predecessor may trust its own look until then
	looked    atomic.Pointer[time.Time] // when the latest look began that has found this attempt's entry

	turn   chan struct{} // buffered 1, and full while the fields below or the directory are in use
	record Record
	dirty  bool // the directory lacks record
}

// Claim is an attempt that asks for a job.
type Claim struct {
	Job      string // its ID in the batch system
	Restarts int    // how often that has requeued it, if it tells
	// Suspended reports whether the batch system keeps another job from answering. It may be nil.
	Suspended func(ctx context.Context, job string) bool
	Notice    func(format string, args ...any)
}

// Take makes this process the holder of the ledger in dir. It creates dir and its parent if need be. It takes the job
// from an earlier attempt of the same one, and from a process that has ended or does not answer.
//
// On error: the class is exists if another process runs the job, and denied if a later attempt has taken it.
func Take(ctx context.Context, dir string, c Claim, t Times) (*Ledger, error) {
	l := newLedger(dir, t)
	var err error
	if l.own, err = thisProcess(rand.Text(), c); err != nil {
		return nil, err
	}
	err = wait.Backoff(ctx, 10*time.Millisecond, time.Second, func() (bool, error) {
		err := l.take(ctx, c)
		if errors.Is(err, errOvertaken) || errors.Is(err, fs.ErrNotExist) { // a holder has written, or removed it all
			return false, nil
		}
		return true, err
	})
	return l, err
}

func newLedger(dir string, t Times) *Ledger {
	l := &Ledger{dir: directory(dir), times: t, turn: make(chan struct{}, 1)}
	l.deposed, l.depose = context.WithCancelCause(context.Background())
	return l
}

// Continue gives this process the ledger of an attempt whose holder has been killed on this machine.
//
// On error: the class is denied if that attempt no longer has the job, and busy if its holder is still there.
func Continue(ctx context.Context, dir, token string, t Times) (*Ledger, error) {
	l := newLedger(dir, t)
	l.own.Token = token
	return l, l.inTurn(ctx, func() error {
		last, _, err := l.look()
		if err == nil {
			l.own, err = thisProcess(token, Claim{Job: last.Holder.Job, Restarts: last.Holder.Restarts})
		}
		switch l.record = last.Record; {
		case err != nil:
			return err
		case last.Ended:
			return fault.New(fault.Denied, "the attempt has ended")
		case last.Holder != l.own && last.Holder.state(l.own) != gone:
			return fault.New(fault.Busy, "process %d still has the job", last.Holder.Process.PID)
		}
		return l.write(false)
	})
}

func (l *Ledger) take(ctx context.Context, c Claim) error {
	var last entry
	err := l.inTurn(ctx, func() (err error) {
		if err = l.dir.make(); err == nil {
			last, _, err = l.dir.newest()
		}
		return err
	})
	if err != nil {
		return err
	}
	mayRun := last.number > 0 && !last.Ended && last.Holder.state(l.own) != gone
	if mayRun {
		if err := l.contest(ctx, last, c); err != nil {
			return err
		}
	}
	return l.inTurn(ctx, func() error {
		if l.record = last.Record; last.Holder.Token == l.own.Token { // an answer of the file system was lost
			return nil
		}
		err := l.dir.append(last, entry{Holder: l.own, Record: last.Record})
		if mayRun {
			l.trustFrom = time.Now().Add(l.times.Trust)
		}
		return err
	})
}

// contest returns nil if the job may be taken from a holder that has not said that it has ended.
func (l *Ledger) contest(ctx context.Context, last entry, c Claim) error {
	h := last.Holder
	runs := fault.WithHint(fault.New(fault.Exists, "process %d on %s runs a job with this key",
		h.Process.PID, text.Shown(h.Host)),
		"wait for it, because it may be taking its last checkpoint; another --key begins a second job")
	switch {
	case h.Token == l.own.Token, h.Job == c.Job && h.Restarts < c.Restarts:
		return nil
	case h.Job == c.Job && h.Restarts > c.Restarts && h.state(l.own) == running:
		return fault.Wrap(fault.Denied, ErrDeposed, "")
	case h.state(l.own) == running, h.Job != c.Job && c.Suspended != nil && c.Suspended(ctx, h.Job):
		return runs
	}
	c.Notice("asking whether job %s on %s, which has not ended in order, still runs", h.Job, text.Shown(h.Host))
	asked := time.Now()
	return wait.Until(ctx, l.times.Watch/10, func() (bool, error) {
		var now entry
		err := l.inTurn(ctx, func() (err error) {
			if now, _, err = l.dir.newest(); err == nil && now.number == last.number {
				err = l.dir.knock() // again, because the holder may have removed it along with its previous entry
			}
			return err
		})
		switch {
		case err != nil:
			return true, err
		case now.number == last.number:
			return time.Since(asked) > l.times.Watch*5/2, nil
		case now.Holder.Token == h.Token && !now.Ended:
			return true, runs
		}
		return true, errOvertaken
	})
}

// inTurn does work that may hang in the file system. If it gives up waiting, the work keeps the turn until it returns.
func (l *Ledger) inTurn(ctx context.Context, work func() error) error {
	ctx, cancel := context.WithTimeoutCause(ctx, ioBudget,
		fault.New(fault.Deadline, "%s does not answer", text.Shown(string(l.dir))))
	defer cancel()
	select {
	case l.turn <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	done := make(chan error, 1)
	go func() {
		defer func() { <-l.turn }()
		done <- work()
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Token tells this attempt from all others.
func (l *Ledger) Token() string { return l.own.Token }

// Deposed ends, with the cause ErrDeposed, when this attempt has learnt that it no longer has the job.
func (l *Ledger) Deposed() context.Context { return l.deposed }

// look returns the newest entry, which is this attempt's. The caller has the turn.
func (l *Ledger) look() (last entry, knocked bool, err error) {
	if err := context.Cause(l.deposed); err != nil {
		return last, false, err
	}
	begun := time.Now()
	last, knocked, err = l.dir.newest()
	if errors.Is(err, fs.ErrNotExist) && l.dir.wasRemoved() || err == nil && last.Holder.Token != l.own.Token {
		l.depose(fault.Wrap(fault.Denied, ErrDeposed, ""))
		return last, false, context.Cause(l.deposed)
	} else if err != nil {
		return last, false, fmt.Errorf("look whether this attempt still has the job: %w", err)
	}
	l.looked.Store(&begun)
	return last, knocked, nil
}

// write adds an entry with the present record. The caller has the turn.
func (l *Ledger) write(ended bool) (err error) {
	const tries = 3 // a newcomer that overtakes this attempt has deposed it, which the next look shows
	for range tries {
		var last entry
		if last, _, err = l.look(); err != nil {
			return err
		}
		if err = l.dir.append(last, entry{Holder: l.own, Ended: ended, Record: l.record}); !errors.Is(err, errOvertaken) {
			break
		}
	}
	l.dirty = l.dirty && err != nil
	return err
}

// Record returns what the coordinators have noted.
func (l *Ledger) Record(ctx context.Context) (Record, error) {
	got := make(chan Record, 1)
	if err := l.inTurn(ctx, func() error { got <- l.record; return nil }); err != nil {
		return Record{}, err
	}
	return <-got, nil
}

// Update changes the record durably. After an error, the next entry has the change.
func (l *Ledger) Update(ctx context.Context, change func(*Record)) error {
	return l.inTurn(ctx, func() error {
		before := l.record
		if change(&l.record); !l.dirty && reflect.DeepEqual(before, l.record) {
			return context.Cause(l.deposed)
		}
		l.dirty = true
		return l.write(false)
	})
}

// Confirm returns nil if this attempt had the job a moment ago, and no other trusts that it has. It is cheap.
func (l *Ledger) Confirm(ctx context.Context) error {
	if left := time.Until(l.trustFrom); left > 0 {
		if err := wait.For(ctx, left); err != nil {
			return err
		}
	}
	// The monotonic clock stands still while a machine sleeps, and the other one may be set back.
	if at := l.looked.Load(); at != nil && max(time.Since(*at), time.Since(at.Round(0))) < l.times.Trust {
		return context.Cause(l.deposed)
	}
	return l.Check(ctx)
}

// Check returns nil if this attempt has had the job at some moment of the call.
func (l *Ledger) Check(ctx context.Context) error {
	return l.inTurn(ctx, func() error {
		_, _, err := l.look()
		return err
	})
}

// Watch answers newcomers, and notices a successor, until ctx ends.
func (l *Ledger) Watch(ctx context.Context) {
	for wait.For(ctx, l.times.Watch) == nil {
		_ = l.inTurn(ctx, func() error { // checkpoints report what is wrong with the file system
			_, knocked, err := l.look()
			if err == nil && (knocked || l.dirty) {
				err = l.write(false)
			}
			return err
		})
	}
}

// Release says that this attempt has ended, so that the next need not ask. Watch must have returned.
func (l *Ledger) Release(ctx context.Context) error {
	return l.inTurn(ctx, func() error { return l.write(true) })
}

// Remove is Release for a job that has ended for good. It removes the directory and its parent, as far as no other
// attempt has put anything there.
func (l *Ledger) Remove(ctx context.Context) error {
	return l.inTurn(ctx, func() error {
		last, _, err := l.look()
		if err == nil {
			err = l.dir.clear(last.number + 1)
		}
		if err == nil && os.Remove(string(l.dir)) == nil {
			_ = os.Remove(filepath.Dir(string(l.dir)))
		}
		return err
	})
}
