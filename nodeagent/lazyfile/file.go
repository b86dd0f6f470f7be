// Package lazyfile reads and writes a local file while parts of it are still missing. It fetches a
// part when somebody needs it, and keeps it. A record beside the file says which parts are missing,
// so that another process can continue after this one has died.
//
// Invariant: the record lists a block until its content is in the file, and nobody writes to a block
// that the record lists. So a repeated fetch never overwrites newer data.
package lazyfile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/protocol/wait"
	"fermata/vmm/descriptor"
)

const (
	// pieceBlocks bounds one fetch, to 2 MiB. A request may have to wait for a whole one.
	pieceBlocks = 32
	// aheadBlocks is how many blocks a request fetches at least. The repository reads runs of that
	// size anyway.
	aheadBlocks = 4

	// Pauses before a failed fetch is repeated.
	firstRetry   = 20 * time.Millisecond
	longestRetry = time.Second
	recheckEvery = 250 * time.Millisecond

	// slowFetch is the time after which Status reports a fetch as a problem.
	slowFetch = 3 * time.Second

	pageBytes = 4096
)

// ErrBroken: the file has the state Broken.
var ErrBroken = errors.New("the node's disk has lost data of the file")

// Source supplies the missing parts of a file. Several goroutines call it at once.
type Source interface {
	// Fetch fills p, which is all zeros, with the content of the file at off. urgent is set if a
	// request waits for it. Fetch should return when ctx ends.
	Fetch(ctx context.Context, p []byte, off int64, urgent bool) error
	// Pace calls work, which fetches some bytes in the background, when it is its turn. It does not
	// call work if ctx ends first.
	Pace(ctx context.Context, bytes int64, work func())
}

// File is a file whose content may not be there yet. If a block cannot be fetched or stored, a
// request for it waits until that is possible, or until its context ends. All requests to a Broken
// file wait, because an error would reach the guest. Only one File may be open for a path.
//
// Concurrency: safe for use by several goroutines.
type File struct {
	data, record *os.File
	size         int64
	source       Source
	fetches      chan *fetch  // to Run
	waiting      atomic.Int32 // requests in await

	mu       sync.Mutex       // held while the record is written, so that it never lags behind missing
	state    State            // guarded by mu
	missing  bitmap           // guarded by mu
	left     int64            // number of blocks in missing; guarded by mu
	fetching map[int64]*fetch // by block; guarded by mu
	failed   *fetch           // the last one that has failed, or nil; guarded by mu
}

// fetch is one attempt to bring the blocks from..to-1 into the file.
type fetch struct {
	from, to int64
	urgent   bool
	begun    time.Time
	done     chan struct{}
	err      error // set before done is closed
}

// Open opens a file for which Begin was called. The caller must call Run.
func Open(path string, source Source) (_ *File, err error) {
	f := &File{source: source, fetches: make(chan *fetch), fetching: map[int64]*fetch{}}
	defer func() {
		if err != nil {
			f.Close()
		}
	}()
	if f.record, err = os.OpenFile(path+recordSuffix, os.O_RDWR, 0); err != nil {
		return nil, err
	}
	if f.data, err = os.OpenFile(path, os.O_RDWR, 0); err != nil {
		return nil, err
	}
	if f.size, err = f.data.Seek(0, io.SeekEnd); err != nil {
		return nil, err
	}
	if f.state, err = readState(f.record); err != nil {
		return nil, err
	}
	if f.state == Filling {
		if f.missing, err = io.ReadAll(io.NewSectionReader(f.record, int64(bitmapAt), maxBitmap)); err != nil {
			return nil, err
		}
		f.left = f.missing.count()
	}
	if !f.IsAt(path) { // then the data may belong to another record
		return nil, fmt.Errorf("%s was replaced while it was being opened", path)
	}
	return f, nil
}

// IsAt reports whether f is the file that is at path now.
func (f *File) IsAt(path string) bool {
	ours, err := f.record.Stat()
	if err != nil {
		return false
	}
	there, err := os.Stat(path + recordSuffix)
	return err == nil && os.SameFile(ours, there)
}

// Close closes the file. Fetches that are still in progress change nothing afterwards.
func (f *File) Close() {
	f.record.Close() // first, so that a sync of the closed data is not recorded as a failure
	f.data.Close()
}

// Size returns the size of the file in bytes.
func (f *File) Size() int64 { return f.size }

// Run fetches blocks for requests, and all others in the background. It returns when ctx and all
// fetches have ended.
func (f *File) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { f.fill(ctx) })
	wg.Go(func() { f.recheck(ctx) })
	for {
		select {
		case <-ctx.Done():
			return
		case x := <-f.fetches:
			wg.Go(func() { f.end(x, f.copy(ctx, x)) })
		}
	}
}

// fill fetches all missing blocks, and then makes the file Complete. It returns to blocks that have
// failed after it has tried the others.
func (f *File) fill(ctx context.Context) {
	err := wait.Backoff(ctx, firstRetry, longestRetry, func() (done bool, _ error) {
		for at := int64(0); ctx.Err() == nil; {
			f.mu.Lock()
			from, found := f.missing.next(at, f.missing.end())
			at, done = max(f.runEnd(from, f.missing.end()), from+1), f.left == 0
			f.mu.Unlock()
			if !found {
				break
			}
			var failure error // Status reports it
			f.source.Pace(ctx, (at-from)*BlockBytes, func() { failure = f.try(ctx, from, at, at, false) })
			if failure != nil {
				_ = wait.For(ctx, recheckEvery)
			}
		}
		return done, nil
	})
	if err != nil || f.Status().State != Filling {
		return
	}
	state, _ := finish(f.data, f.record) // if the record was not written, the next process syncs again
	f.mu.Lock()
	defer f.mu.Unlock()
	f.state = state
}

// recheck repeats the last fetch that has failed, so that Status reports a problem only while it lasts.
func (f *File) recheck(ctx context.Context) {
	for wait.For(ctx, recheckEvery) == nil {
		f.mu.Lock()
		x := f.failed
		f.mu.Unlock()
		if x != nil {
			_ = f.try(ctx, x.from, x.to, x.to, false)
		}
	}
}

// runEnd returns where a fetch that begins at a block must end, at the latest at limit.
//
// Preconditions: the caller holds mu.
func (f *File) runEnd(from, limit int64) (to int64) {
	limit = min(limit, from-from%pieceBlocks+pieceBlocks)
	for to = from; to < limit && f.missing.has(to) && f.fetching[to] == nil; {
		to++
	}
	return to
}

// await returns when a range is in the file.
func (f *File) await(ctx context.Context, e extent.Extent) error {
	f.waiting.Add(1)
	defer f.waiting.Add(-1)
	from, to := blocks(e)
	limit := max(to, from+aheadBlocks)
	return wait.Backoff(ctx, firstRetry, longestRetry, func() (bool, error) {
		err := f.try(ctx, from, to, limit, true)
		limit = to // damage in the blocks behind must not hold up this request
		return err == nil, nil
	})
}

// try makes one attempt to bring the blocks from..to-1 into the file. It may fetch up to limit.
func (f *File) try(ctx context.Context, from, to, limit int64, urgent bool) error {
	for {
		x, ours, err := f.claim(from, to, limit, urgent)
		if x == nil {
			return err
		}
		if ours {
			select {
			case f.fetches <- x:
			case <-ctx.Done():
				f.end(x, context.Canceled)
			}
		}
		select {
		case <-x.done:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if ours && x.err != nil {
			return x.err
		}
	}
}

// claim returns the fetch for the first of the blocks from..to-1 that is missing, or nil. If ours is
// set, the fetch is new, and the caller must start or end it.
func (f *File) claim(from, to, limit int64, urgent bool) (x *fetch, ours bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.state == Broken {
		return nil, false, ErrBroken
	}
	first, found := f.missing.next(from, to)
	if !found {
		return nil, false, nil
	}
	if x = f.fetching[first]; x != nil {
		return x, false, nil
	}
	x = &fetch{from: first, to: f.runEnd(first, limit), urgent: urgent, begun: time.Now(), done: make(chan struct{})}
	for i := x.from; i < x.to; i++ {
		f.fetching[i] = x
	}
	return x, true, nil
}

// copy copies the blocks of a fetch into the file. Pages of zeros stay holes.
func (f *File) copy(ctx context.Context, x *fetch) error {
	e := extent.Extent{Off: x.from * BlockBytes, Len: (x.to - x.from) * BlockBytes}.Intersect(extent.Extent{Len: f.size})
	p := make([]byte, e.Len)
	if err := f.source.Fetch(ctx, p, e.Off, x.urgent); err != nil {
		return err
	}
	var zeros [pageBytes]byte
	var data extent.Set
	for at := int64(0); at < e.Len; at += pageBytes {
		if n := min(pageBytes, e.Len-at); !bytes.Equal(p[at:at+n], zeros[:n]) {
			data.Add(extent.Extent{Off: at, Len: n})
		}
	}
	for d := range data.All() {
		if _, err := f.data.WriteAt(p[d.Off:d.End()], e.Off+d.Off); err != nil {
			return err
		}
	}
	return nil
}

// end ends a fetch with its result.
func (f *File) end(x *fetch, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := x.from; i < x.to; i++ {
		delete(f.fetching, i)
	}
	if err == nil {
		err = f.unlist(x.from, x.to)
	}
	if x.err = err; err != nil && !errors.Is(err, context.Canceled) {
		f.failed = x
	}
	close(x.done)
}

// unlist removes the blocks from..to-1 from the record, except for those that are being fetched.
//
// Preconditions: the caller holds mu.
func (f *File) unlist(from, to int64) error {
	if to = min(to, f.missing.end()); from >= to {
		return nil
	}
	before := f.missing[from/8 : (to+7)/8]
	after := slices.Clone(before)
	for i := from; i < to; i++ {
		if f.fetching[i] == nil {
			after[i/8-from/8] &^= 1 << (i % 8)
		}
	}
	if _, err := f.record.WriteAt(after, int64(bitmapAt)+from/8); err != nil {
		return err
	}
	f.left -= before.count() - after.count()
	copy(before, after)
	return nil
}

// Status describes a file at one moment.
type Status struct {
	State        State
	MissingBytes int64
	Waiting      int   // number of requests that wait for blocks
	Problem      error // why blocks do not arrive, or nil
}

// Status returns how far the file has come.
func (f *File) Status() Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := Status{State: f.state, MissingBytes: f.left * BlockBytes, Waiting: int(f.waiting.Load())}
	if f.state == Broken {
		s.Problem = ErrBroken
	}
	for _, x := range f.fetching {
		if time.Since(x.begun) > slowFetch {
			s.Problem = fmt.Errorf("a read has not been answered for more than %s", slowFetch)
		}
	}
	if x := f.failed; x != nil {
		if _, lasts := f.missing.next(x.from, x.to); lasts {
			s.Problem = x.err
		}
	}
	return s
}

// ReadAt reads like an io.ReaderAt.
func (f *File) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	if err := f.await(ctx, extent.Extent{Off: off, Len: int64(len(p))}); err != nil {
		return 0, err
	}
	return f.data.ReadAt(p, off)
}

// WriteAt writes like an io.WriterAt.
func (f *File) WriteAt(ctx context.Context, p []byte, off int64) (int, error) {
	if err := f.await(ctx, extent.Extent{Off: off, Len: int64(len(p))}); err != nil {
		return 0, err
	}
	return f.data.WriteAt(p, off)
}

// Discard frees the space of a range, whose content is undefined afterwards. Blocks that lie
// completely inside it are no longer fetched.
func (f *File) Discard(_ context.Context, e extent.Extent) error {
	f.mu.Lock()
	err := f.unlist((e.Off+BlockBytes-1)/BlockBytes, e.End()/BlockBytes)
	f.mu.Unlock()
	if err != nil {
		return err
	}
	err = descriptor.With(f.data, func(fd int) error {
		return unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, e.Off, e.Len)
	})
	if errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}
	return err
}

// Flush makes the writes to a Complete file durable. Before that it does nothing, because the file
// would be useless after a crash of the host anyway. Like all requests, it waits if the file is Broken.
func (f *File) Flush(ctx context.Context) error {
	switch f.Status().State {
	case Complete:
		return f.data.Sync()
	case Broken:
		return f.await(ctx, extent.Extent{})
	default:
		return nil
	}
}
