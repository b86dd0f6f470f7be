package archive

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"fermata/imageio/packstore"
	"fermata/internal/repowatch"
)

// Size is how much the repository holds.
type Size struct {
	Packs int
	Bytes int64
}

// Size asks for the length of every pack.
func (a *Archive) Size(ctx context.Context) (size Size, err error) {
	return sizeOf(ctx, a.storage(ctx).Packs)
}

// Count is Size at the pace of upkeep, for a caller who can wait.
func (a *Archive) Count(ctx context.Context) (Size, error) { return sizeOf(ctx, a.upkeep(ctx).Packs) }

func sizeOf(ctx context.Context, packs *packstore.Store) (size Size, err error) {
	files, err := packs.List(ctx)
	if err != nil {
		return Size{}, err
	}
	for _, f := range files {
		n, err := packs.SizeOf(f)
		if errors.Is(err, fs.ErrNotExist) { // renamed or removed since
			continue
		}
		if err != nil {
			return Size{}, err
		}
		if size.Bytes += n; f.State == packstore.Final {
			size.Packs++
		}
	}
	return size, nil
}

// Space describes the file system of the repository, or its quota.
type Space struct{ FreeBytes, TotalBytes uint64 }

// WatchSpace reports the space again and again, with a pause in between, until ctx ends. It reports nil if the
// repository is gone, or its file system fails or hangs.
func (a *Archive) WatchSpace(ctx context.Context, pause time.Duration, report func(*Space)) {
	repowatch.WatchRoom(ctx, a.RecordPath(), pause, func(s repowatch.Sight) {
		if s.Problem != "" {
			report(nil)
			return
		}
		report(&Space{FreeBytes: s.FreeBytes, TotalBytes: s.TotalBytes})
	})
}

// RecordPath returns the path of the file that makes the directory a repository.
func (a *Archive) RecordPath() string { return a.repo.RecordPath() }
