package filler

import (
	"context"
	"encoding/hex"
	"errors"
	"io"
	"runtime"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"fermata/imageio/basefile"
	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/imageio/seal"
	"fermata/nodeagent/lazyfile"
)

// file is a lazy file with its source, which is an image in the repository.
type file struct {
	*lazyfile.File
	*pacer
	image repository.Ref
	guide string
	parts []part
	stop  context.CancelFunc // ends Run; nil before the first join

	mu sync.Mutex
	// users has the packs of each job. Those of a job that has ended may be pruned. Guarded by mu.
	users []*packSet
}

// part is a part of an image, and its offset in the file.
type part struct {
	extent.Extent
	at int64
}

func openFile(job Job, p *pacer) (_ *file, err error) {
	f := &file{pacer: p, image: job.Image, guide: job.Guide}
	at := job.Start
	for _, e := range job.Parts {
		f.parts = append(f.parts, part{e, at})
		at += e.Len
	}
	f.File, err = lazyfile.Open(job.Path, f)
	return f, err
}

// join adds a job with these packs. The first one starts to fill the file.
func (f *file) join(ctx context.Context, packs *packSet) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.users = append(f.users, packs)
	if f.stop == nil {
		ctx, f.stop = context.WithCancel(ctx)
		go f.Run(ctx) // nobody waits for it, because it may hang with the repository
	}
}

// leave removes a job with these packs, if there is one. It closes a file without jobs.
func (f *file) leave(packs *packSet) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if i := slices.Index(f.users, packs); i >= 0 {
		f.users = slices.Delete(f.users, i, i+1)
	}
	if len(f.users) > 0 {
		return
	}
	if f.stop != nil {
		f.stop()
	}
	f.Close()
}

// rotate makes the next fetch use the packs of another job, which may hold an intact copy.
func (f *file) rotate() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.users) > 1 {
		f.users = append(f.users[1:], f.users[0])
	}
}

// packs returns the packs of one of the jobs, or nil.
func (f *file) packs() *packSet {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.users) == 0 {
		return nil
	}
	return f.users[0]
}

// Fetch implements lazyfile.Source.
func (f *file) Fetch(ctx context.Context, p []byte, off int64, urgent bool) error {
	if urgent {
		f.noteDemand()
	}
	packs := f.packs()
	if packs == nil {
		return context.Canceled
	}
	image, err := packs.open(ctx, f.image, f.guide)
	if err == nil {
		err = f.read(ctx, image, p, off)
	}
	if err != nil && ctx.Err() == nil {
		packs.suspect.Store(true)
		f.rotate()
	}
	return err
}

// read reads the content of the file at off from the image.
func (f *file) read(ctx context.Context, image *repository.Opened, p []byte, off int64) error {
	wanted := extent.Extent{Off: off, Len: int64(len(p))}
	first := sort.Search(len(f.parts), func(i int) bool { return f.parts[i].at+f.parts[i].Len > off })
	for _, part := range f.parts[first:] {
		e := wanted.Intersect(extent.Extent{Off: part.at, Len: part.Len})
		if e.Empty() {
			break
		}
		// The last cluster may reach beyond the end of the image.
		if _, err := image.ReadAt(ctx, p[e.Off-off:e.End()-off], part.Off+e.Off-part.at); err != nil && err != io.EOF {
			return err
		}
	}
	return nil
}

// library opens the repository, and base images outside it.
//
// Concurrency: safe for use by several goroutines.
type library struct {
	settings atomic.Pointer[Settings] // the newest that name a repository
	files    basefile.Local

	mu     sync.Mutex
	places map[string][]string // paths in Job.Bases of all jobs, by digest, in the order of trying; guarded by mu
}

func (l *library) allow(bases map[string]string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.places == nil {
		l.places = map[string][]string{}
	}
	for sum, path := range bases {
		older := slices.DeleteFunc(slices.Clone(l.places[sum]), func(p string) bool { return p == path })
		l.places[sum] = slices.Insert(older, 0, path)
	}
}

// Open implements basefile.Finder. It never follows a path that the repository names. It tries each
// copy of the file, because that of a cluster that has stopped may be gone.
func (l *library) Open(ctx context.Context, f basefile.File) (r *basefile.Reader, err error) {
	l.mu.Lock()
	paths := l.places[hex.EncodeToString(f.SHA256[:])]
	l.mu.Unlock()
	err = errors.New("the agent has not found it")
	for _, f.Path = range paths {
		if r, err = l.files.Open(ctx, f); err == nil {
			break
		}
	}
	return r, err
}

// Find implements basefile.Finder. The agent has searched already, so Find only makes Open prefer the
// next copy. The present one may belong to a cluster that has stopped, and may have changed since.
func (l *library) Find(_ context.Context, f basefile.File) error {
	sum := hex.EncodeToString(f.SHA256[:])
	l.mu.Lock()
	defer l.mu.Unlock()
	if paths := l.places[sum]; len(paths) > 1 {
		l.places[sum] = slices.Concat(paths[1:], paths[:1])
	}
	return nil
}

func (l *library) configure(s Settings) {
	if s.Repository != "" {
		l.settings.Store(&s)
	}
}

func (l *library) reader(ctx context.Context, packs []string, more string) (*repository.Reader, error) {
	s := l.settings.Load()
	if s == nil {
		return nil, errors.New("the agent has not opened the repository yet")
	}
	workers := max(runtime.GOMAXPROCS(0)-spareProcessors, 1)
	cfg := repository.Config{Dir: s.Repository, Bases: l, Patience: -1, Workers: workers} // package lazyfile repeats what has failed
	cfg.TierDir = s.Tier
	if s.Key != "" {
		key, err := seal.ParseKey([]byte(s.Key))
		if err != nil {
			return nil, err
		}
		cfg.Key = &key
	}
	repo, err := repository.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	return repo.NewPartReader(packs, more)
}

// A reader remembers which packs it could not read. After an error it is therefore replaced, but not
// before reopenPause and reopenFactor times as long as it took to open it.
const (
	reopenPause  = 500 * time.Millisecond
	reopenFactor = 10
)

// packSet reads the images in some packs. The guests of a cluster share one, with its index.
//
// Concurrency: safe for use by several goroutines.
type packSet struct {
	library *library
	names   []string
	more    string      // immutable; see Job.MorePacksIn
	suspect atomic.Bool // a read has failed

	opening *semaphore.Weighted // weight 1; guards the fields below
	reader  *repository.Reader  // nil until it could be opened
	failure error               // of the last attempt to open it
	next    time.Time           // earliest time of the next attempt
	images  map[repository.Ref]*repository.Opened
}

func newPackSet(l *library, names []string, more string) *packSet {
	return &packSet{library: l, names: names, more: more, opening: semaphore.NewWeighted(1)}
}

func (s *packSet) open(ctx context.Context, ref repository.Ref, guide string) (image *repository.Opened, err error) {
	if err := s.opening.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer s.opening.Release(1)
	begun := time.Now()
	if begun.After(s.next) && (s.suspect.Swap(false) || s.reader == nil || s.crowded()) {
		var reader *repository.Reader
		if reader, s.failure = s.library.reader(context.WithoutCancel(ctx), s.names, s.more); s.failure == nil {
			s.reader, s.images = reader, map[repository.Ref]*repository.Opened{}
		}
		// An attempt that has hung says nothing about the cost of the next one.
		s.next = time.Now().Add(min(reopenPause+reopenFactor*time.Since(begun), callBudget))
	}
	if s.reader == nil {
		return nil, s.failure
	}
	if s.images[ref] == nil {
		s.reader.Follow(ref, guide)
		s.images[ref], err = s.reader.Open(ctx, ref)
	}
	return s.images[ref], err
}

// maxObjects limits the index of a reader to 80 MiB, which describe 8 GiB of pages.
const maxObjects = 1 << 21

// crowded reports whether the reader should be replaced by one that knows nothing yet. One that had to read all
// trailers stays, because the next would do the same.
func (s *packSet) crowded() bool { return !s.reader.KnowsAll() && s.reader.Objects() > maxObjects }
