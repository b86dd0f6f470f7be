package consolelog

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/internal/names"
	"fermata/protocol/api"
)

// Shelf is a directory that keeps the logs of a batch job's guests after they have been destroyed. They are the job's
// output, and no checkpoint has them. The shelf trims the logs of all but an attempt's last two incarnations. It does
// not remove them, because a job detects lost output by a jump in the offsets.
type Shelf string

// olderLimit is the space for each of those older logs.
const olderLimit = 1 << 20

// ShelfIn returns the shelf of the node with that state directory.
func ShelfIn(stateDir string) Shelf { return Shelf(filepath.Join(stateDir, "consoles")) }

// Label says whose log it is.
type Label struct {
	Cluster, Guest string
	Epoch          uint64 // in which the incarnation began
}

func (l Label) prefix() string { return fmt.Sprintf("%s.%d.", l.Cluster, l.Epoch) }

func compartment(attempt *api.Job) string {
	return fmt.Sprintf("%s.%d", attempt.GetId(), attempt.GetAttempt())
}

// Put moves the log of a guest that has ended to the shelf. A guest that never had a machine gets an empty one. Put may
// be repeated. limit is as for Guard.
func (s Shelf) Put(attempt *api.Job, l Label, log string, limit int64) error {
	return s.add(attempt, l, log, limit, os.Rename)
}

// Copy is Put for a log that the next incarnation goes on using. If there is no room for it, an empty log is marked.
func (s Shelf) Copy(attempt *api.Job, l Label, log string, limit int64) error {
	return s.add(attempt, l, log, limit, func(from, to string) error {
		err := copyLog(from, to)
		if ignoreAbsence(err) != nil {
			err = errors.Join(err, os.WriteFile(to, nil, 0o600), os.Chmod(to, 0o600|mark))
		}
		return err
	})
}

// copyLog copies what has not been trimmed, and the mark. The copy appears only when it is whole.
func copyLog(from, to string) error {
	log, err := os.OpenFile(from, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer log.Close()
	partial, err := os.OpenFile(to+"~", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if kept, none := log.Seek(0, unix.SEEK_DATA); none == nil {
		_, err = partial.Seek(kept, io.SeekStart)
	}
	if err == nil {
		_, err = io.Copy(partial, log)
	}
	incomplete, unknown := Incomplete(log)
	if incomplete {
		err = errors.Join(err, Mark(partial))
	}
	if err := errors.Join(err, unknown, partial.Close()); err != nil {
		return errors.Join(err, os.Remove(partial.Name()))
	}
	return os.Rename(partial.Name(), to)
}

func (s Shelf) add(attempt *api.Job, l Label, log string, limit int64, transfer func(from, to string) error) error {
	if _, err := os.Stat(filepath.Dir(log)); err != nil { // nobody knows what the guest has printed
		return ignoreAbsence(err)
	}
	dir := filepath.Join(string(s), compartment(attempt))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	_ = Guard(log, limit) // it marks the log if the disk has filled up since the last look
	path := filepath.Join(dir, l.prefix()+l.Guest)
	if !isBegunAnew(log, path) {
		if err := ignoreAbsence(transfer(log, path)); err != nil {
			return err
		}
	}
	size, err := dropReserve(path)
	if err != nil || size == 0 { // guests that never ran must not displace those that did
		return err
	}
	return trimOlder(dir, l)
}

// trimOlder trims the logs of all incarnations but that of l and the last before it.
func trimOlder(dir string, l Label) error {
	entries, err := os.ReadDir(dir)
	before := lastBefore(entries, l)
	for _, e := range entries {
		if prefix := prefixOf(e.Name()); prefix != l.prefix() && prefix != before {
			err = errors.Join(err, ignoreAbsence(Trim(filepath.Join(dir, e.Name()), olderLimit)))
		}
	}
	return err
}

// isBegunAnew reports whether a log has been emptied since it was copied. The agent may have died after that.
func isBegunAnew(log, copied string) bool {
	now, err := os.Stat(log)
	before, absent := os.Stat(copied)
	return err == nil && absent == nil && now.Size() == 0 && (before.Size() > 0 || before.Mode()&mark != 0)
}

func prefixOf(name string) string { return name[:strings.LastIndexByte(name, '.')+1] }

// lastBefore returns the prefix of the last incarnation before l that has printed something, or "".
func lastBefore(entries []fs.DirEntry, l Label) (prefix string) {
	var last uint64
	for _, e := range entries {
		number, _, _ := strings.Cut(strings.TrimPrefix(e.Name(), l.Cluster+"."), ".")
		epoch, _ := strconv.ParseUint(number, 10, 64) // 0 for another cluster
		if info, err := e.Info(); err == nil && info.Size() > 0 && last < epoch && epoch < l.Epoch {
			last, prefix = epoch, prefixOf(e.Name())
		}
	}
	return prefix
}

// dropReserve frees the space beyond the end of a log, which it creates if need be.
func dropReserve(path string) (size int64, _ error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0o600)
	if err != nil {
		return 0, err
	}
	defer f.Close() // nothing was written
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), f.Truncate(info.Size())
}

// Open opens a log for reading. Its error is fs.ErrNotExist if the shelf does not have it.
func (s Shelf) Open(l Label) (*os.File, error) {
	if err := errors.Join(names.Check("cluster", l.Cluster), names.Check("guest", l.Guest)); err != nil {
		return nil, err
	}
	attempts, err := os.ReadDir(string(s))
	if err != nil {
		return nil, err
	}
	for _, attempt := range attempts {
		path := filepath.Join(string(s), attempt.Name(), l.prefix()+l.Guest)
		if f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0); !errors.Is(err, fs.ErrNotExist) {
			return f, err
		}
	}
	return nil, fs.ErrNotExist
}

// Clear removes the logs of all attempts but these.
func (s Shelf) Clear(running []*api.Job) error {
	entries, err := os.ReadDir(string(s))
	err = ignoreAbsence(err)
	for _, e := range entries {
		if !slices.ContainsFunc(running, func(attempt *api.Job) bool { return compartment(attempt) == e.Name() }) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(string(s), e.Name())))
		}
	}
	return err
}

func ignoreAbsence(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
