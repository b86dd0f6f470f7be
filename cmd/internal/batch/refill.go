package batch

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"syscall"
	"time"

	"fermata/cmd/internal/container"
	"fermata/coordinator/spec"
	"fermata/internal/provenance"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

const (
	// purgeLook is the time between two looks at the images of a job that runs. Each costs one stat an image.
	purgeLook = 10 * time.Second
	// refillPause is the longest time between two tries to refill the cache. Each may convert an image in vain.
	refillPause = 15 * time.Minute
	// refillEnd is how long a job that ends waits for a try to clean up. The cache's file system may hang.
	refillEnd = 5 * time.Second
)

// purged reports whether an image is missing from the cache.
func purged(images []string) bool {
	return slices.ContainsFunc(images, func(path string) bool {
		_, err := os.Stat(path)
		return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESTALE)
	})
}

// refill brings back what the cache has lost of a job's containers, from the sources that they have had. Only an image
// that stays lost is an error, because checkpoints have their boot files, and a boot can get new ones.
func (r *runner) refill(ctx context.Context, b booted) error {
	s, err := spec.Stored("", []byte(b.Resolved))
	if err != nil {
		return err
	}
	refill := container.Refill{Caller: callerOf(r.op)}
	if written, err := spec.Stored("", []byte(b.Written)); err == nil { // older releases have recorded no more
		for _, g := range written.Guests {
			if g.Container != nil && !slices.Contains(refill.Otherwise, g.Container.Image) {
				refill.Otherwise = append(refill.Otherwise, g.Container.Image)
			}
		}
	}
	if purged(b.images()) {
		if _, err := refill.Images(ctx, s); err != nil {
			return err
		}
	}
	_, _ = refill.BootFiles(ctx, s)
	return nil
}

func (r *runner) sayLost(err error) {
	r.env.Notice("the job cannot refill the cache of containers: %s; unless its nodes have a copy of the image, "+
		"restore it where that works", text.OneLine(err))
}

// guardCache refills the cache while the guests run, because no checkpoint succeeds without their images, not even the
// one before the time limit.
func (r *runner) guardCache(ctx context.Context) (stop func()) {
	if r.containers == nil {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		var b booted
		select {
		case <-ctx.Done():
		case b = <-r.containers.running:
		}
		// If one is missing already, the guests have a copy, as after an import.
		images := slices.DeleteFunc(b.images(), func(path string) bool {
			return !provenance.IsCached(path) || purged([]string{path})
		})
		for pause := purgeLook; wait.For(ctx, pause) == nil; {
			if !purged(images) {
				pause = purgeLook
			} else if err := r.refill(ctx, b); err != nil && ctx.Err() == nil {
				r.sayLost(err)
				pause = min(4*pause, refillPause)
			}
		}
	}()
	return func() {
		cancel()
		select {
		case <-done:
		case <-time.After(refillEnd):
		}
	}
}
