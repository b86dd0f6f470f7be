package repository

import (
	"context"
	"time"

	"golang.org/x/time/rate"

	"fermata/imageio/packstore"
	"fermata/imageio/vfs"
)

// MinPace is the lowest rate for Paced at which calls do not time out while they wait for each other.
const MinPace = 10

// Paced returns the same repository for work that must not keep a metadata server busy. All its users together make at
// most so many calls a second that name a file or directory. Reads and writes of open files do not count. With 0, it
// returns r.
func (r *Repository) Paced(callsPerSecond int) *Repository {
	if callsPerSecond <= 0 {
		return r
	}
	limiter := rate.NewLimiter(rate.Limit(callsPerSecond), 1+callsPerSecond/10) // sleeps are not exact
	paced := *r
	paced.cfg.FS = vfs.Around(r.cfg.FS, func(_ string, call func() error) error {
		_ = limiter.Wait(context.Background()) // it cannot fail; Within abandons the wait with the call
		return call()
	})
	paced.lookIn(paced.over(paced.cfg.retrying(context.Background(), paced.cfg.FS)))
	return &paced
}

// WithMaxPackAge returns the same repository with another Config.MaxPackAge.
func (r *Repository) WithMaxPackAge(age time.Duration) *Repository {
	other := *r
	other.cfg.MaxPackAge = age
	return &other
}

// PacksThrough returns the packs of the repository as they look through a wrapper of its file system.
func (r *Repository) PacksThrough(wrap func(vfs.FS) vfs.FS) *packstore.Store {
	other, files := *r, *r.files
	files.FS = wrap(files.FS)
	other.lookIn(&files)
	return other.Packs
}
