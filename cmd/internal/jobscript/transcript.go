package jobscript

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// maxRepeat is how far back the beginning of a line is looked for, to show it again.
const maxRepeat = 64 << 10

// transcript shows each part of a stream once, although every login reads it from the beginning. It keeps a copy of
// what it has shown. After a rollback, the command prints some of that again: what is the same is left out. From the
// first line that differs, all is shown, because it may be a result.
type transcript struct {
	name   string
	path   string
	out    io.Writer
	notice func(format string, args ...any)

	file   *os.File // the copy; nil until it is needed, and if it cannot be kept
	broken bool
	shown  int64 // the length of the copy, if it could be kept
	read   int64 // from the present login
}

func (j Job) transcript(name string, out io.Writer) *transcript {
	t := &transcript{name: name, path: filepath.Join(j.StateDir, name), out: out, notice: j.Notice}
	if info, err := os.Stat(t.path); err == nil {
		t.shown = info.Size()
	}
	return t
}

// Forget removes the copies of the output of a job that has ended.
func (j Job) Forget() (err error) {
	for _, name := range []string{"stdout", "stderr"} {
		if e := os.Remove(filepath.Join(j.StateDir, name)); !errors.Is(e, fs.ErrNotExist) {
			err = errors.Join(err, e)
		}
	}
	return err
}

func (t *transcript) rewind() { t.read = 0 }

func (t *transcript) forget() {
	if t.shown > 0 {
		t.truncate(0)
	}
}

func (t *transcript) close() {
	if t.file != nil {
		t.check(t.file.Close())
	}
}

// check goes on without the copy after an error: a full disk must not end the job.
func (t *transcript) check(err error) bool {
	if err != nil && !t.broken {
		t.broken = true
		t.notice("cannot note what the script has printed, so a later attempt may repeat it: %v", err)
	}
	return !t.broken
}

// usable opens the copy if necessary.
func (t *transcript) usable() bool {
	if t.file != nil || t.broken {
		return !t.broken
	}
	err := os.MkdirAll(filepath.Dir(t.path), 0o700)
	if err == nil {
		t.file, err = os.OpenFile(t.path, os.O_RDWR|os.O_CREATE, 0o600)
	}
	return t.check(err)
}

func (t *transcript) truncate(size int64) {
	if t.shown = size; t.usable() {
		t.check(t.file.Truncate(size))
	}
}

// at returns a part of the copy, or nil.
func (t *transcript) at(offset, length int64) []byte {
	if !t.usable() {
		return nil
	}
	part := make([]byte, length)
	if _, err := t.file.ReadAt(part, offset); !t.check(err) {
		return nil
	}
	return part
}

// Write takes the next part of the stream. It never fails.
func (t *transcript) Write(p []byte) (int, error) {
	same := int(min(int64(len(p)), t.shown-t.read))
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
		_, _ = t.out.Write(fresh) // a full disk must not end the job
		if t.usable() {
			_, err := t.file.WriteAt(fresh, t.shown)
			t.check(err)
		}
		t.shown += int64(len(fresh))
	}
	t.read += int64(len(p))
	return len(p), nil
}

// diverge forgets what was shown from an offset on, and shows the beginning of its line again.
func (t *transcript) diverge(offset int64) {
	if !bytes.Equal(t.at(t.shown-1, 1), []byte("\n")) {
		_, _ = io.WriteString(t.out, "\n") // as in Write
	}
	t.notice("the guests went back to a checkpoint, and the script's %s differs from what it printed before", t.name)
	back := min(offset, maxRepeat)
	before := t.at(offset-back, back)
	_, _ = t.out.Write(before[bytes.LastIndexByte(before, '\n')+1:]) // as in Write
	t.truncate(offset)
}
