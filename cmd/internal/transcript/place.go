package transcript

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync/atomic"
	"syscall"

	"fermata/cmd/internal/jobstate"
)

const (
	placeSuffix = ".json"
	// evidenceSize bounds the part of a file by which it is recognised.
	evidenceSize = 4096
)

// Destination is where a stream goes.
type Destination struct {
	io.Writer
	// Log says that a pipe leads to the log of the job, which is likely to outlast a requeue.
	Log bool

	file  *os.File    // nil: it is none
	found fs.FileInfo // before this process has written to it
	// late is the first error of a flush. Linux reports it only once, but it concerns all streams that share the file.
	late *atomic.Pointer[error]
}

// To looks at a destination. Call it before anything else is written there.
func To(w io.Writer) Destination {
	d := Destination{Writer: w}
	if f, isFile := w.(*os.File); isFile {
		if info, err := f.Stat(); err == nil {
			d.file, d.found, d.late = f, info, new(atomic.Pointer[error])
		}
	}
	return d
}

// Same reports whether two destinations are one file, pipe or terminal.
func (d Destination) Same(o Destination) bool {
	return o.file != nil && d.Is(o.found)
}

// Is reports whether the destination is a certain file.
func (d Destination) Is(file fs.FileInfo) bool { return d.file != nil && os.SameFile(d.found, file) }

func (d Destination) isFile() bool { return d.file != nil && d.found.Mode().IsRegular() }

func (d Destination) isPipe() bool {
	return d.file != nil && d.found.Mode()&(fs.ModeNamedPipe|fs.ModeSocket) != 0
}

// inProc names the descriptor, which is usually open only for writing.
func (d Destination) inProc() (name string) {
	if raw, err := d.file.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { name = fmt.Sprint("/proc/self/fd/", fd) }) // then it has no name
	}
	return name
}

func (d Destination) path() string {
	path, _ := os.Readlink(d.inProc()) // the inode may still identify it
	return path
}

func (d Destination) inode() uint64 { return d.found.Sys().(*syscall.Stat_t).Ino }

// before returns the bytes of a file that end at an offset, or nil if they cannot be read.
func (d Destination) before(end, length int64) []byte {
	f, err := os.Open(d.inProc())
	if err != nil {
		return nil
	}
	defer func() { _ = f.Close() }() // only read
	part := make([]byte, length)
	if _, err := f.ReadAt(part, end-length); err != nil {
		return nil
	}
	return part
}

func (d Destination) digest(end int64) string {
	part := d.before(end, min(end, evidenceSize))
	if part == nil {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256(part))
}

// flush learns of errors that a network file system reports late.
func (d Destination) flush() error {
	if !d.isFile() {
		return nil
	}
	if err := d.file.Sync(); err != nil && !errors.Is(err, syscall.EINVAL) && !errors.Is(err, errors.ErrUnsupported) {
		d.late.CompareAndSwap(nil, &err)
	}
	if late := d.late.Load(); late != nil {
		return *late
	}
	return nil
}

// place says where a stream has gone. An attempt notes it after its first write. Other text may share the file, so its
// size alone would not show whether it has been emptied.
type place struct {
	Job     string `json:"job"`
	From    int64  `json:"from_bytes"`              // the part of the stream before it has gone to the files of other jobs
	Stopped *int64 `json:"stopped_bytes,omitempty"` // the destination may lack the stream from here on
	Piped   bool   `json:"piped,omitempty"`         // a part has gone to a pipe, whose reader may have ended early
	// Tee says where the stream begins in each file of a tee that reads it, by path.
	Tee map[string]beginning `json:"tee,omitempty"`

	// The rest describes a regular file.
	Path   string `json:"path"`
	Inode  uint64 `json:"inode"`
	Shown  int64  `json:"shown_bytes"` // a position in the stream
	End    int64  `json:"end_bytes"`   // and in the file
	Digest string `json:"digest"`      // of what precedes End; empty: the file cannot be read
}

func (t *Transcript) mark() {
	t.marked, t.place = true, place{
		Job: t.Job, From: min(t.place.From, t.shown), Shown: t.shown, Tee: t.place.Tee,
		Piped: t.place.Piped || t.To.isPipe(),
	}
	if t.To.isFile() {
		if end, err := t.To.file.Seek(0, io.SeekCurrent); err == nil {
			t.place.Path, t.place.Inode, t.place.End, t.place.Digest = t.To.path(), t.To.inode(), end, t.To.digest(end)
		}
	}
	t.savePlace()
}

func (t *Transcript) savePlace() {
	if t.doubtful {
		t.place.Stopped = new(t.flushed)
	}
	if t.usable() {
		t.check(jobstate.Save(t.Notes, t.Name+placeSuffix, t.place))
	}
}

// locate finds out how much of the copy need not be shown again.
func (t *Transcript) locate() {
	p, err := jobstate.Load[place](t.Notes, t.Name+placeSuffix)
	if t.place, t.shown = p, t.length; p.Stopped != nil {
		t.shown = min(*p.Stopped, t.length)
	}
	from := min(p.From, t.shown)
	switch {
	case t.To.isPipe() && t.Requeued && !t.To.Log:
		if !t.completeTee() {
			t.shown = 0
			t.Notice("%s is a pipe, whose reader has begun anew, so it gets the earlier output again", t.Name)
		}
	case t.To.isPipe():
		t.unsure = true
		t.Notice("the job's %s goes to a pipe, so the earlier part is not repeated; %s", t.Name, t.keeps())
	case !t.To.isFile():
	case err != nil: // an earlier release has made the copy
		if t.Requeued && t.To.found.Size() < t.length {
			t.shown = 0
		}
	case t.hasMark():
		t.findEnd()
	case t.Requeued && p.Job == t.Job, t.isMarkedFile():
		t.shown = from
	default:
		t.place.From = t.shown
	}
	if t.place.Piped = p.Piped && t.shown > 0; t.place.Piped && !t.To.isPipe() {
		t.unsure = true
		t.Notice("the earlier %s went to a pipe, whose reader may not have taken all of it; %s", t.Name, t.keeps())
	}
}

func (t *Transcript) keeps() string {
	return t.Notes.Path(t.Name) + " keeps all of it, until a job with this key begins anew"
}

func (t *Transcript) isMarkedFile() bool {
	return t.place.End > 0 && (t.place.Path == t.To.path() || t.place.Inode == t.To.inode())
}

// hasMark reports whether the file still has what an earlier attempt has written first.
func (t *Transcript) hasMark() bool {
	p := t.place
	return p.End > 0 && t.To.found.Size() >= p.End && t.To.digest(p.End) == p.Digest &&
		(p.Digest != "" || t.isMarkedFile())
}

// findEnd handles a file that has lost its end, as when a node dies before its cache is written.
func (t *Transcript) findEnd() {
	size := t.To.found.Size()
	has := t.place.Shown + size - t.place.End // at most
	if has >= t.shown {
		return
	}
	n := min(size-t.place.End, evidenceSize)
	if bytes.Equal(t.To.before(size, n), t.at(has-n, n)) {
		t.shown = has
	} else {
		t.lost = errors.New("its file has lost a part of what an earlier attempt has written")
	}
}
