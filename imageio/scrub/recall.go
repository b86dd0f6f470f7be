package scrub

import (
	"errors"
	"io"
	"io/fs"
	"slices"
	"sync"

	"fermata/imageio/vfs"
)

// recallBytes limits the memory of a recall. Trailers and trees take about 2 % of the data that they describe.
const recallBytes = 1 << 30

// recall is a file system that remembers what the verification of one checkpoint has read of trailers and trees, for
// that of the next one. They share most of their packs. Its answers may be stale, so they prove no damage.
//
// Concurrency: all methods may be called from any goroutine.
type recall struct {
	vfs.FS

	mu           sync.Mutex
	now, earlier map[question]answer // guarded by mu
	bytes        int                 // guarded by mu; of both
}

type question struct {
	call, name string
	off        int64
	length     int
}

type answer struct {
	info  vfs.Info
	names []string
	data  []byte
	err   error
}

func (a answer) size() int { return 256 + len(a.data) + 128*len(a.names) }

// turn forgets the answers for which nobody has asked since the last turn. It keeps listings, which all checkpoints
// share.
func (r *recall) turn() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for q, a := range r.earlier {
		if a.names != nil {
			r.now[q] = a
		} else {
			r.bytes -= a.size()
		}
	}
	r.now, r.earlier = map[question]answer{}, r.now
}

// forget forgets everything.
func (r *recall) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.now, r.earlier, r.bytes = map[question]answer{}, nil, 0
}

func (r *recall) ask(q question, find func() answer) answer {
	r.mu.Lock()
	a, known := r.now[q]
	if !known {
		if a, known = r.earlier[q]; known {
			r.now[q] = a
			delete(r.earlier, q)
		}
	}
	r.mu.Unlock()
	if known {
		return a
	}
	a = find()
	r.mu.Lock()
	defer r.mu.Unlock()
	_, known = r.now[q]
	if lasts := a.err == nil || a.err == io.EOF || errors.Is(a.err, fs.ErrNotExist); lasts && !known &&
		r.bytes+a.size() <= recallBytes {
		r.now[q], r.bytes = a, r.bytes+a.size()
	}
	return a
}

func (r *recall) Stat(name string) (vfs.Info, error) {
	a := r.ask(question{call: "stat", name: name}, func() (a answer) {
		a.info, a.err = r.FS.Stat(name)
		return a
	})
	return a.info, a.err
}

func (r *recall) List(name string) ([]string, error) {
	a := r.ask(question{call: "list", name: name}, func() (a answer) {
		a.names, a.err = r.FS.List(name)
		return a
	})
	return slices.Clone(a.names), a.err
}

// Open leaves the file closed until something has to be read.
func (r *recall) Open(name string) (vfs.File, error) { return &recalledFile{fs: r, name: name}, nil }

type recalledFile struct {
	vfs.File // set by open
	fs       *recall
	name     string
	open     sync.Once
	err      error // of open
}

func (f *recalledFile) ReadAt(p []byte, off int64) (int, error) {
	a := f.fs.ask(question{"read", f.name, off, len(p)}, func() answer {
		if f.open.Do(func() { f.File, f.err = f.fs.FS.Open(f.name) }); f.err != nil {
			return answer{err: f.err}
		}
		data := make([]byte, len(p))
		n, err := f.File.ReadAt(data, off)
		return answer{data: data[:n], err: err}
	})
	return copy(p, a.data), a.err
}

func (f *recalledFile) Close() error {
	if f.open.Do(func() { f.err = fs.ErrClosed }); f.err != nil {
		return nil
	}
	return f.File.Close()
}
