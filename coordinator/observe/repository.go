package observe

import (
	"context"
	"sync"
	"time"

	"fermata/coordinator/archive"
	"fermata/coordinator/history"
	"fermata/protocol/api"
	"fermata/protocol/wait"
)

const (
	// lookEvery is the pause between two questions for the free space.
	lookEvery = 5 * time.Second
	// countRest is how many times as long as it has counted the packs the leader rests afterwards. A count reads the
	// size of each pack, and must not keep a shared file system busy.
	countRest = 100
	// countAfter is how long a count lasts if no operation has ended. Sweeps and commands without a coordinator also
	// change the repository.
	countAfter = time.Minute
)

var (
	repositoryUp = &gauge{"fermata_repository_up", "1 if the repository has answered the leader's latest question.", nil}
	packs        = &gauge{"fermata_repository_packs", "Packs in the repository.", nil}
	packBytes    = &gauge{"fermata_repository_size_bytes", "Length of all packs.", nil}
	freeBytes    = &gauge{"fermata_repository_free_bytes", "Free space of the repository's file system.", nil}
	totalBytes   = &gauge{"fermata_repository_capacity_bytes", "Size of the repository's file system.", nil}
	verified     = &gauge{
		"fermata_repository_verified_timestamp_seconds",
		"When the latest regular verification ended, or 0 if the history has none.", nil,
	}
)

// repository measures the repository in the background, so that a scrape never waits for its file system.
type repository struct {
	mu       sync.Mutex
	looked   bool           // guarded by mu, like all fields
	space    *archive.Space // nil if the latest question has failed
	size     *archive.Size  // nil before the first count
	changed  bool           // an operation has ended since the latest count began
	recalled bool           // verified includes the work of earlier leaders
	verified int64          // in ns since 1970
}

func (r *repository) update(change func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change()
}

func (r *repository) note(e *api.HistoryEntry) {
	r.update(func() {
		r.changed = r.changed || e.GetOperation() != nil
		if e.GetKind() == history.Scrub+history.Done {
			r.verified = max(r.verified, e.GetUnixNs())
		}
	})
}

// watch measures until ctx ends.
func (r *repository) watch(ctx context.Context, l Leader) {
	var others sync.WaitGroup
	defer others.Wait()
	others.Go(func() { r.recall(ctx, l.History) })
	others.Go(func() { r.count(ctx, l.Archive) })
	l.Archive.WatchSpace(ctx, lookEvery, func(space *archive.Space) {
		r.update(func() { r.looked, r.space = true, space })
	})
}

// recall finds the verifications of earlier leaders.
func (r *repository) recall(ctx context.Context, h *history.History) {
	_ = wait.Until(ctx, lookEvery, func() (bool, error) { // it fails only with ctx
		found, err := h.Entries(ctx, func(e *api.HistoryEntry) bool { return e.GetKind() == history.Scrub+history.Done })
		for _, e := range found {
			r.note(e)
		}
		r.update(func() { r.recalled = err == nil })
		return err == nil, nil
	})
}

func (r *repository) count(ctx context.Context, a *archive.Archive) {
	var last time.Time
	for rest := time.Duration(0); wait.For(ctx, rest) == nil; {
		due := time.Since(last) > countAfter
		r.update(func() { due, r.changed = due || r.changed, false })
		if rest = lookEvery; !due {
			continue
		}
		last = time.Now()
		if size, err := a.Size(ctx); err == nil { // otherwise the last size stays, and repositoryUp tells the reason
			r.update(func() { r.size = &size })
			rest = max(rest, countRest*time.Since(last))
		}
	}
}

func (r *repository) collect(s scrape) {
	r.mu.Lock()
	looked, space, size, recalled, at := r.looked, r.space, r.size, r.recalled, r.verified
	r.mu.Unlock()
	if looked {
		s.add(repositoryUp, truth(space != nil))
	}
	if space != nil {
		s.add(freeBytes, float64(space.FreeBytes))
		s.add(totalBytes, float64(space.TotalBytes))
	}
	if size != nil {
		s.add(packs, float64(size.Packs))
		s.add(packBytes, float64(size.Bytes))
	}
	if recalled {
		s.add(verified, float64(at)/1e9)
	}
}
