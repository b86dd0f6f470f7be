// Package transcript makes a stream of a job's output arrive whole and once, across attempts. It keeps a copy of the
// stream among the job's notes, and finds out how much of it the destination still has (place.go).
package transcript

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"fermata/cmd/internal/jobstate"
	"fermata/protocol/fault"
)

const (
	// maxRepeat is how far back the beginning of a line is looked for, to show it again.
	maxRepeat = 64 << 10
	// pieceSize bounds what is read from the copy at once.
	pieceSize = 256 << 10
)

// Config holds what Open needs.
type Config struct {
	Notes *jobstate.Dir
	Name  string // of the copy among them
	To    Destination
	Job   string // its ID
	// Requeued says that the job's script has begun again, and with it whatever reads a pipe.
	Requeued bool
	Notice   func(format string, args ...any)
}

// Transcript is a stream. One goroutine at a time may use it.
//
// After Rewind, it is given the stream from the beginning. After a rollback, the command prints some of that again:
// what is the same is left out. From the first line that differs, all is shown, because it may be a result.
type Transcript struct {
	Config

	file   *os.File // the copy; nil until it is needed
	broken bool     // the copy cannot be kept
	length int64    // of the copy, if it could be kept
	shown  int64    // so much of it has reached a destination
	read   int64    // the position of the next Write

	flushed  int64 // the position in the stream up to which the destination has been flushed
	doubtful bool  // a flush has failed, so the destination may lack the rest

	place   place
	marked  bool  // place describes what this attempt has written
	unsure  bool  // the destination may lack what earlier attempts have shown
	failure error // of the latest write to the destination
	closed  bool
	lost    error // why the destination lacks something for good
}

// Open continues a stream at its end. The job must have its cluster, so that no other uses the notes.
func Open(cfg Config) *Transcript {
	t := &Transcript{Config: cfg}
	f, err := cfg.Notes.OpenFile(cfg.Name, os.O_RDWR)
	if err == nil {
		t.file = f
		t.length, err = f.Seek(0, io.SeekEnd)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		t.check(err)
	}
	if t.read = t.length; t.length > 0 {
		t.locate()
	}
	t.flushed = t.shown
	return t
}

// Files returns the names of a stream's notes.
func Files(name string) []string { return []string{name, name + placeSuffix} }

// Rewind says that the stream begins again. What the destination lacks is taken from there, and not from the copy.
func (t *Transcript) Rewind() {
	if t.read = 0; t.shown < t.length {
		t.truncate(t.shown)
	}
}

// Forget drops what another job has shown.
func (t *Transcript) Forget() {
	if t.length > 0 {
		t.truncate(0)
	}
	t.place, t.read, t.unsure, t.doubtful, t.lost = place{}, 0, false, false, nil
}

// Len returns the length of the stream.
func (t *Transcript) Len() int64 { return t.length }

// After returns at most limit bytes of the stream from an offset on, as far as the copy has them.
func (t *Transcript) After(offset, limit int64) string {
	if offset >= t.length {
		return ""
	}
	return string(t.at(offset, min(limit, t.length-offset)))
}

// HasCopy reports whether the copy has all of the stream.
func (t *Transcript) HasCopy() bool { return !t.broken }

// Unsure reports whether the copy must be kept, because the destination may not have all of it.
func (t *Transcript) Unsure() bool { return t.unsure || t.lost != nil }

// Sync makes what has been written outlast a crash of the node: in the destination, or else in the copy.
func (t *Transcript) Sync() error {
	t.flush()
	if t.file != nil && !t.broken {
		t.check(t.file.Sync())
	}
	if t.lost == nil && t.broken && t.shown < t.length {
		return t.failure
	}
	return t.lost
}

// Close shows what is still to be shown. It fails if the destination lacks a part of the stream. It may be repeated.
func (t *Transcript) Close() error {
	if !t.closed {
		t.closed, t.lost = true, t.finish()
	}
	return t.lost
}

func (t *Transcript) finish() error {
	t.catchUp()
	t.flush()
	err := t.lost
	if err == nil && t.shown < t.length {
		err = t.failure
	}
	if t.file != nil {
		t.check(t.file.Close())
	}
	switch {
	case err == nil:
		return nil
	case t.broken:
		return fault.New(fault.NoSpace, "the job's %s is incomplete: %v", t.Name, err)
	}
	return fault.New(fault.NoSpace, "the job's %s is incomplete, but %s has all of it: %v",
		t.Name, t.Notes.Path(t.Name), err)
}

// flush flushes the destination. If that fails, the next attempt shows again what has come since the last time.
func (t *Transcript) flush() {
	if t.lost != nil || !t.marked && t.flushed >= t.shown {
		return
	}
	t.lost = t.To.flush()
	if t.doubtful = t.lost != nil; t.doubtful {
		t.savePlace()
	} else {
		t.flushed = t.shown
	}
}

// check goes on without the copy after an error: a full disk must not end the job.
func (t *Transcript) check(err error) bool {
	if err != nil && !t.broken {
		t.broken = true
		t.Notice("cannot note what the job has printed, so a later attempt may repeat it: %v", err)
	}
	return !t.broken
}

// usable makes the copy if necessary.
func (t *Transcript) usable() bool {
	if t.file != nil || t.broken {
		return !t.broken
	}
	var err error
	t.file, err = t.Notes.OpenFile(t.Name, os.O_RDWR|os.O_CREATE)
	return t.check(err)
}

func (t *Transcript) truncate(size int64) {
	t.flushed = min(t.flushed, size)
	if t.length, t.shown, t.marked = size, min(t.shown, size), false; t.usable() {
		t.check(t.file.Truncate(size))
	}
}

// at returns a part of the copy, or nil.
func (t *Transcript) at(offset, length int64) []byte {
	if !t.usable() {
		return nil
	}
	part := make([]byte, length)
	if _, err := t.file.ReadAt(part, offset); !t.check(err) {
		return nil
	}
	return part
}

// Write takes the next part of the stream. It never fails, because the command is to run on; Close does.
func (t *Transcript) Write(p []byte) (int, error) {
	same := int(min(int64(len(p)), t.length-t.read))
	if same > 0 {
		if before := t.at(t.read, int64(same)); before != nil && !bytes.Equal(before, p[:same]) {
			for same = 0; before[same] == p[same]; {
				same++
			}
			t.diverge(t.read + int64(same))
		}
	}
	if fresh := p[same:]; len(fresh) > 0 {
		// If the job is killed between these steps, it is better to repeat this part than to lose it.
		if t.catchUp() {
			t.show(fresh)
		}
		if t.usable() {
			_, err := t.file.WriteAt(fresh, t.length)
			t.check(err)
		}
		t.length += int64(len(fresh))
	}
	t.read += int64(len(p))
	return len(p), nil
}

// show writes the part of the stream that is due, and reports whether all of it has arrived.
func (t *Transcript) show(part []byte) bool {
	if t.shown == 0 && t.To.isPipe() {
		t.noteTee()
	}
	n, err := t.To.Write(part)
	if t.shown += int64(n); n > 0 && !t.marked {
		t.mark()
	}
	if err != nil && t.failure == nil {
		t.Notice("cannot write the job's %s; it runs on, but fails if that is still so at its end: %v", t.Name, err)
	}
	if err != nil && (n > 0 || t.failure == nil) {
		t.place.Stopped, t.marked = new(t.shown), false
		t.savePlace()
	}
	t.failure = err
	return err == nil
}

// catchUp shows what only the copy has, and reports whether the destination is ready for more.
func (t *Transcript) catchUp() bool {
	for t.shown < t.length {
		part := t.at(t.shown, min(t.length-t.shown, pieceSize))
		if part == nil {
			t.lost, t.shown = errors.Join(t.failure, fmt.Errorf("%d bytes are missing", t.length-t.shown)), t.length
		} else if !t.show(part) {
			return false
		}
	}
	return true
}

// diverge forgets the stream from an offset on. If that was shown, it shows the beginning of its line again.
func (t *Transcript) diverge(offset int64) {
	if offset < t.shown {
		if !bytes.Equal(t.at(t.shown-1, 1), []byte("\n")) {
			_, _ = io.WriteString(t.To, "\n") // it is no part of the stream
		}
		t.Notice("the guests went back to a checkpoint, and the script's %s differs from what it printed before", t.Name)
		back := min(offset, maxRepeat)
		before := t.at(offset-back, back)
		t.shown = offset - int64(len(before)-1-bytes.LastIndexByte(before, '\n'))
	}
	t.truncate(offset)
}
