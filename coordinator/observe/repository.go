package observe

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"fermata/coordinator/archive"
	"fermata/coordinator/history"
	"fermata/coordinator/internal/duty"
	"fermata/internal/repowatch"
	"fermata/protocol/api"
	"fermata/protocol/wait"
)

const (
	// lookEvery is the pause between two questions whether the packs should be counted.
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
	freeBytes    = &gauge{"fermata_repository_free_bytes", "Free space of the repository's file system or quota.", nil}
	totalBytes   = &gauge{"fermata_repository_capacity_bytes", "Size of the repository's file system or quota.", nil}
	freeFiles    = &gauge{"fermata_repository_free_files", "Files that the repository's quota still allows.", nil}
	totalFiles   = &gauge{"fermata_repository_capacity_files", "Files that the repository's quota allows.", nil}
	created      = &gauge{"fermata_repository_created_timestamp_seconds", "When the repository was made.", nil}
	verified     = &gauge{
		"fermata_repository_verified_timestamp_seconds",
		"When the latest regular verification ended, or 0 if the history has none.", nil,
	}
)

// repository measures the repository in the background, so that a scrape never waits for its file system.
type repository struct {
	mu       sync.Mutex
	size     *archive.Size // nil before the first count; guarded by mu, like all fields
	changed  bool          // an operation has ended since the latest count began
	recalled bool          // verified includes the work of earlier leaders
	verified int64         // in ns since 1970
	refused  time.Time     // when a quota last refused a checkpoint; zero if one has succeeded since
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
func (r *repository) watch(ctx context.Context, l Leader, log hclog.Logger) {
	var others sync.WaitGroup
	defer others.Wait()
	others.Go(func() { r.recall(ctx, l.History) })
	l.duties().Serve(ctx, duty.Duty{
		Name: "count of packs", Do: r.count(l.Archive), Retry: lookEvery, Log: log, Patience: duty.Lengthy,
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

// count returns the work of a duty. After an error, the last size stays.
func (r *repository) count(a *archive.Archive) func(context.Context) (time.Time, error) {
	var last time.Time // when the latest count began, if it has succeeded
	return func(ctx context.Context) (time.Time, error) {
		due := time.Since(last) > countAfter
		if r.update(func() { due, r.changed = due || r.changed, false }); !due {
			return time.Now().Add(lookEvery), nil
		}
		last = time.Now()
		size, err := a.Count(ctx)
		if err != nil {
			last = time.Time{}
			return time.Now().Add(countAfter), err
		}
		r.update(func() { r.size = &size })
		return time.Now().Add(max(lookEvery, countRest*time.Since(last))), nil
	}
}

func (r *repository) collect(s scrape, l Leader) {
	r.mu.Lock()
	size, recalled, at, full := r.size, r.recalled, r.verified, time.Since(r.refused) < refusalLasts
	r.mu.Unlock()
	if l.Repository != nil {
		s.sight(l.Repository.Load(), full)
	}
	if size != nil {
		s.add(packs, float64(size.Packs))
		s.add(packBytes, float64(size.Bytes))
	}
	if recalled {
		s.add(verified, float64(at)/1e9)
	}
}

func (s scrape) sight(seen *repowatch.Sight, full bool) {
	if seen == nil {
		return
	}
	if s.add(repositoryUp, truth(seen.Problem == "")); seen.Problem == "" {
		s.add(freeBytes, float64(seen.FreeBytes)*truth(!full))
		s.add(totalBytes, float64(seen.TotalBytes))
		s.add(created, timestamp(seen.Created))
	}
	if seen.TotalFiles > 0 {
		s.add(freeFiles, float64(seen.FreeFiles))
		s.add(totalFiles, float64(seen.TotalFiles))
	}
}
