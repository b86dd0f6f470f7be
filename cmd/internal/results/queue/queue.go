// Package queue lets jobs on many machines append to one file, each exactly once, although any may be killed. Jobs of
// other releases take part, so its names are a format.
//
// A job writes its data to a parcel, which is the only file in a new directory. It takes the turn by renaming that
// directory to a name that all agree on. Before it appends, it notes the size of the file in the parcel's name. It
// ends the turn by renaming the parcel to a receipt. If it dies, the next job takes over by renaming the parcel, looks
// for the data in the file, completes them if they were cut short, and ends the turn for it.
package queue

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"fermata/internal/dirsync"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

const (
	// The holder of a turn touches its parcel every heartbeat. Locks may not reach other machines, so a holder there
	// counts as dead only if its lock is free and it has been silent for long.
	heartbeat = 5 * time.Second
	silence   = 2 * time.Minute

	longestPause = 500 * time.Millisecond
	notBegun     = -1
)

// ErrOvertaken says that a program outside the queue has removed the file, or overwritten the data.
var ErrOvertaken = fault.New(fault.Exists, "it has changed here during the append")

// Queue is that of one file.
type Queue struct {
	root    *os.Root
	name    string // of the file
	turn    string
	silence time.Duration
	step    func()
}

// For returns the queue of a file. It calls step between all changes, so that tests can die there.
func For(root *os.Root, name string, step func()) Queue {
	return Queue{root, name, beside(name, path.Base(name), "queue"), silence, step}
}

func beside(name, key, kind string) string {
	digest := sha256.Sum256([]byte(key))
	return path.Join(path.Dir(name), fmt.Sprintf(".fermata-%x.%s", digest[:8], kind))
}

// label is the name of a parcel.
type label struct {
	token   string // of the job that has made it
	machine string // of its holder
	holder  string
	at      int64 // the size of the file before the append, or notBegun
}

func (l label) String() string { return fmt.Sprintf("%s,%s,%s,%d", l.token, l.machine, l.holder, l.at) }

func parseLabel(name string) (l label, _ error) {
	_, err := fmt.Sscan(strings.ReplaceAll(name, ",", " "), &l.token, &l.machine, &l.holder, &l.at)
	return l, err
}

// ours returns the label for a parcel that this process holds.
func (l label) ours() label {
	l.machine, l.holder = rand.Text(), rand.Text()
	if boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id"); err == nil {
		l.machine = strings.TrimSpace(string(boot))
	}
	return l
}

func (q Queue) packed(token string) string  { return beside(q.name, token, "part") }
func (q Queue) receipt(token string) string { return beside(q.name, token, "done") }

// Forget removes what a parcel has left outside the turn. If that fails, the next call tries again.
func (q Queue) Forget(token string) {
	_ = q.root.RemoveAll(q.packed(token))
	_ = q.root.Remove(q.receipt(token))
}

// Send lets fill write a parcel, and appends that. Whatever it returns, only HasArrived knows the outcome. The caller
// has stored the token, which is new and has only letters and digits, so that it can ask after a kill.
func (q Queue) Send(ctx context.Context, token string, fill func(*os.File) error) error {
	l := label{token: token, at: notBegun}.ours()
	parcel, err := q.pack(l)
	if err != nil {
		return err
	}
	defer func() { _ = parcel.Close() }() // fill has synced it
	if err := fill(parcel); err != nil {
		return err
	}
	q.step()
	if err := q.await(ctx, func(held *label) (bool, error) {
		if held != nil {
			return false, nil
		}
		err := q.root.Rename(q.packed(token), q.turn)
		if errors.Is(err, fs.ErrExist) { // which includes ENOTEMPTY
			return false, nil
		}
		return true, err
	}); err != nil {
		return err
	}
	return q.hold(parcel, l)
}

// pack makes an empty parcel, and locks it. Whoever may append to the file can take it over.
func (q Queue) pack(l label) (*os.File, error) {
	file, err := q.root.Lstat(q.name)
	if err != nil {
		return nil, err
	}
	dir := q.packed(l.token)
	if err := q.root.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	parcel, err := q.root.OpenFile(path.Join(dir, l.String()), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	perm, group := fs.FileMode(0o600), int(file.Sys().(*syscall.Stat_t).Gid)
	if file.Mode()&0o060 == 0o060 && parcel.Chown(-1, group) == nil && q.root.Lchown(dir, -1, group) == nil {
		perm |= 0o060
	}
	if file.Mode()&0o006 == 0o006 {
		perm |= 0o066
	}
	_, _ = parcel.Chmod(perm), q.root.Chmod(dir, perm|perm&0o444>>2) // otherwise other users wait for us
	_ = unix.Flock(int(parcel.Fd()), unix.LOCK_EX|unix.LOCK_NB)      // otherwise the heartbeat has to do
	return parcel, nil
}

// HasArrived reports whether a parcel, which this process no longer holds, has been appended.
func (q Queue) HasArrived(ctx context.Context, token string) (bool, error) {
	err := q.await(ctx, func(held *label) (bool, error) { return held == nil || held.token != token, nil })
	if err == nil {
		err = q.sync(path.Dir(q.name), "") // NFS then also forgets which names were missing
	}
	if err == nil {
		_, err = q.root.Lstat(q.receipt(token))
	}
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// await calls done with the label of the parcel that has the turn, if any, until it returns true. Meanwhile it ends the
// turns of the dead.
func (q Queue) await(ctx context.Context, done func(held *label) (bool, error)) error {
	var w watch
	for pause := time.Millisecond; ; pause = min(2*pause, longestPause) {
		held, err := q.held()
		if err == nil {
			if ended, err := done(held); ended {
				return err
			}
			if held != nil {
				err = q.relieve(*held, &w)
			}
		}
		if errors.Is(err, fs.ErrPermission) { // the turn is that of another user
			if err = nil; w.sees("closed") > q.silence {
				err = fault.New(fault.Exists, "another job is appending to it; if none is, remove %s", text.Shown(q.turn))
			}
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ESTALE) {
			return err
		}
		if err := wait.For(ctx, pause); err != nil {
			return err
		}
	}
}

// watch measures for how long something has not changed.
type watch struct {
	seen  string
	since time.Time
}

func (w *watch) sees(state string) time.Duration {
	if state != w.seen {
		w.seen, w.since = state, time.Now()
	}
	return time.Since(w.since)
}

// held returns the label of the parcel that has the turn, or nil.
func (q Queue) held() (*label, error) {
	entries, err := q.entries()
	if err == nil && len(entries) == 0 {
		err = q.root.Remove(q.turn)
	}
	switch {
	case errors.Is(err, fs.ErrExist): // a listing may miss a parcel that is being renamed
		return nil, fs.ErrNotExist
	case errors.Is(err, fs.ErrNotExist), err == nil && len(entries) == 0:
		return nil, nil
	case err != nil:
		return nil, err
	}
	l, err := parseLabel(entries[0])
	if err != nil || l.String() != entries[0] {
		return nil, fs.ErrPermission
	}
	return &l, nil
}

func (q Queue) entries() ([]string, error) {
	dir, err := q.root.Open(q.turn)
	if err != nil {
		return nil, err
	}
	names, err := dir.Readdirnames(0)
	return names, errors.Join(err, dir.Close())
}

// sync makes the names in a directory durable; see dirsync.OfUser.
func (q Queue) sync(name, file string) error {
	dir, err := q.root.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(dirsync.OfUser(dir, file), dir.Close())
}

// relieve ends the turn of a parcel if its holder is dead.
func (q Queue) relieve(l label, w *watch) error {
	parcel, err := q.root.OpenFile(path.Join(q.turn, l.String()), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { _ = parcel.Close() }() // only read
	info, err := parcel.Stat()
	if err != nil {
		return err
	}
	ours, silent := l.ours(), w.sees(fmt.Sprint(l, info.ModTime())) >= q.silence
	if !silent && l.machine != ours.machine {
		return nil
	}
	if err := unix.Flock(int(parcel.Fd()), unix.LOCK_EX|unix.LOCK_NB); errors.Is(err, unix.EWOULDBLOCK) ||
		err != nil && !silent {
		return nil
	}
	if err := q.relabel(l, ours); err != nil {
		return err
	}
	if ours.at == notBegun {
		return q.end(ours, false)
	}
	return q.hold(parcel, ours)
}

// relabel fails if another job has taken over.
func (q Queue) relabel(from, to label) error {
	q.step()
	if err := q.root.Rename(path.Join(q.turn, from.String()), path.Join(q.turn, to.String())); err != nil {
		return err
	}
	return errors.Join(q.sync(q.turn, to.String()), q.sync(path.Dir(q.name), ""))
}

// end ends the turn of a parcel.
func (q Queue) end(l label, arrived bool) error {
	q.step()
	to := q.packed(l.token)
	if arrived {
		to = q.receipt(l.token)
	}
	if err := q.root.Rename(path.Join(q.turn, l.String()), to); err != nil {
		return err
	}
	q.step()
	_ = q.root.Remove(q.turn) // the next job may have it already
	if !arrived {
		_ = q.root.Remove(to) // so does its owner
	}
	return nil
}

// hold appends a parcel that has the turn. If another job has begun to, it only completes what that has written.
func (q Queue) hold(parcel *os.File, l label) error {
	defer beat(parcel)()
	begun := l.at != notBegun
	// NFS learns the size of a file when it is opened, so that has to happen within the turn.
	f, err := q.root.OpenFile(q.name, os.O_RDWR|os.O_APPEND, 0)
	switch {
	case errors.Is(err, fs.ErrNotExist) && begun:
		return q.end(l, false)
	case errors.Is(err, fs.ErrNotExist):
		return errors.Join(ErrOvertaken, q.end(l, false))
	case err != nil && begun:
		return err
	case err != nil:
		return errors.Join(err, q.end(l, false))
	}
	defer func() { _ = f.Close() }() // it is synced
	data, release, err := mapped(parcel)
	if err != nil {
		return err
	}
	defer release()
	present := 0
	if begun {
		if present, err = find(f, l.at, data); err != nil {
			return err
		} else if present == 0 {
			return q.end(l, false)
		}
	} else {
		noted := l
		if noted.at, err = f.Seek(0, io.SeekEnd); err != nil {
			return err
		}
		if err := q.relabel(l, noted); err != nil {
			return err
		}
		l = noted
	}
	q.step()
	// One write keeps the data together beside programs that take no turn.
	if n, err := f.Write(data[present:]); err != nil {
		if !begun && takeBack(f, int64(n)) {
			err = errors.Join(err, q.end(l, false))
		}
		return err
	}
	q.step()
	if err := f.Sync(); err != nil {
		return err
	}
	if present, err = find(f, l.at, data); err != nil {
		return err
	} else if present < len(data) { // on NFS, a program that takes no turn can overwrite them
		return errors.Join(ErrOvertaken, q.end(l, false))
	}
	return q.end(l, true)
}

// takeBack removes the bytes that were just written, unless others follow them.
func takeBack(f *os.File, n int64) bool {
	if n == 0 {
		return true
	}
	end, err := f.Seek(0, io.SeekCurrent)
	info, statErr := f.Stat()
	return err == nil && statErr == nil && info.Size() == end && f.Truncate(end-n) == nil && f.Sync() == nil
}

// beat touches a file until the function that it returns is called.
func beat(f *os.File) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var beating sync.WaitGroup
	beating.Go(func() {
		for wait.For(ctx, heartbeat) == nil {
			_ = unix.Futimes(int(f.Fd()), nil) // the lock remains
		}
	})
	return func() { cancel(); beating.Wait() }
}

// mapped returns the content of a file, which may be larger than the memory.
func mapped(f *os.File) (data []byte, release func(), _ error) {
	info, err := f.Stat()
	if err != nil {
		return nil, nil, err
	}
	if data, err := unix.Mmap(int(f.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_PRIVATE); err == nil {
		return data, func() { _ = unix.Munmap(data) }, nil // it fails only for wrong arguments
	}
	data = make([]byte, info.Size())
	_, err = f.ReadAt(data, 0)
	return data, func() {}, err
}

// find returns how much of data a file has beyond an offset: all, a beginning that ends the file, or nothing. A write
// is cut short at the end of a block, so another short beginning is a coincidence.
func find(f *os.File, from int64, data []byte) (int, error) {
	const block, telling, window = 512, 4096, 1 << 20
	info, err := f.Stat()
	if err != nil || len(data) == 0 {
		return 0, err
	}
	size, buffer := info.Size(), make([]byte, min(max(info.Size()-from, 0), window+block))
	for ; from < size; from += window {
		piece := buffer[:min(int64(len(buffer)), size-from)]
		if _, err := f.ReadAt(piece, from); err != nil {
			return 0, err
		}
		for i := range min(len(piece), window) {
			n := int(min(int64(len(data)), size-from-int64(i)))
			if head := min(n, block); !bytes.Equal(piece[i:i+head], data[:head]) {
				continue
			}
			if n == len(data) || n >= telling || size%block == 0 {
				if same, err := hasAt(f, from+int64(i), data[:n]); same || err != nil {
					return n, err
				}
			}
		}
	}
	return 0, nil
}

func hasAt(f *os.File, at int64, data []byte) (bool, error) {
	buffer := make([]byte, min(len(data), 1<<16))
	for len(data) > 0 {
		piece := buffer[:min(len(buffer), len(data))]
		if _, err := f.ReadAt(piece, at); err != nil || !bytes.Equal(piece, data[:len(piece)]) {
			return false, err
		}
		at, data = at+int64(len(piece)), data[len(piece):]
	}
	return true, nil
}
