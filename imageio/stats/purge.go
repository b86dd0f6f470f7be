package stats

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"fermata/imageio/repository"
)

// PurgeAge is the age at which a site deletes files. Its methods give the ages at which something is done about that.
type PurgeAge time.Duration

// Reuse is the age up to which rounds rely on a pack. The packs of a running cluster then leave with its old
// checkpoints, and need no renewal.
func (a PurgeAge) Reuse() time.Duration { return time.Duration(a) / 2 }

// Renewal is the age at which a file is written anew if it is still needed, however seldom checkpoints are taken.
func (a PurgeAge) Renewal() time.Duration { return time.Duration(a) / 8 * 5 }

// PurgeWarning returns a warning if files that checkpoints need have reached three quarters of the age at which the
// site purges its file system, which means that they are not being renewed. Otherwise it returns an empty string.
func PurgeWarning(ctx context.Context, r *repository.Repository, age time.Duration, now time.Time) (string, error) {
	written, err := writtenTimes(ctx, r)
	if err != nil {
		return "", fmt.Errorf("find the age of files: %w", err)
	}
	near, oldest := 0, time.Duration(0)
	for _, t := range written {
		if !t.IsZero() && now.Sub(t) >= age/4*3 {
			near, oldest = near+1, max(oldest, now.Sub(t))
		}
	}
	if near == 0 {
		return "", nil
	}
	return fmt.Sprintf("files that checkpoints need are near the purge age of %s (%d of %d, the oldest written %s ago); "+
		"run fermata repo renew, which says what prevents their renewal, or exempt %s from purges",
		days(age), near, len(written), days(oldest), r.Config().Dir), nil
}

// writtenTimes returns when the repository's record and each needed pack were written.
func writtenTimes(ctx context.Context, r *repository.Repository) ([]time.Time, error) {
	created, err := r.Created()
	if err != nil {
		return nil, err
	}
	view, err := r.Look(ctx, nil, nil)
	if err != nil && !errors.Is(err, repository.ErrCorrupt) { // a damaged manifest may need any pack
		return nil, err
	}
	files, err := r.Packs.List(ctx)
	if err != nil {
		return nil, err
	}
	times := []time.Time{created}
	for _, f := range files {
		if view != nil && !view.Needs(f.ID) {
			continue
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		switch written, err := r.Packs.Written(f); {
		case err == nil:
			times = append(times, written)
		case !errors.Is(err, fs.ErrNotExist): // otherwise it was swept meanwhile
			return nil, err
		}
	}
	return times, nil
}

func days(d time.Duration) string {
	const day = 24 * time.Hour
	if d < 2*day {
		return d.Round(time.Second).String()
	}
	return fmt.Sprintf("%d days", d/day)
}
