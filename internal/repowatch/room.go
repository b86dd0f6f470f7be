package repowatch

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"fermata/internal/quota"
)

// quotasLast is how long a reading of the quotas is used. It takes several requests to a metadata server.
const quotasLast = 30 * time.Second

// WatchRoom is like Watch, and also goes by quotas.
func WatchRoom(ctx context.Context, record string, pause time.Duration, report func(Sight)) {
	dir := filepath.Dir(record)
	var quotas []quota.Quota
	var read, prepared time.Time
	watch(ctx, dir, pause, func() Sight {
		s := look(record)
		if s.Problem != "" {
			return s
		}
		if time.Since(read) > quotasLast {
			read = time.Now()
			quotas, _ = quota.On(dir) // a file system that fails shows in the next look
			if packs, err := os.Stat(filepath.Join(dir, packsName)); err == nil {
				prepared = packs.ModTime()
			}
		}
		if !prepared.IsZero() && prepared.Before(s.Created) { // the record has been renewed
			s.Created = prepared
		}
		return s.within(quotas)
	}, report)
}

// within replaces the room of a Sight by that of the quota of which the smallest part is free.
func (s Sight) within(quotas []quota.Quota) Sight {
	tighten := func(free, total *uint64, a quota.Amount) {
		limit := a.Limit()
		left := limit - min(a.Used, limit)
		if limit > 0 && (*total == 0 || float64(left)/float64(limit) < float64(*free)/float64(*total)) {
			*free, *total = left, limit
		}
	}
	for _, q := range quotas {
		tighten(&s.FreeBytes, &s.TotalBytes, q.Bytes)
		tighten(&s.FreeFiles, &s.TotalFiles, q.Files)
	}
	return s
}
