package repository_test

import (
	"errors"
	"io"
	"sync"
	"testing"

	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/imageio/transfer"
)

// writerFunc calls a function before it discards what is written.
type writerFunc func()

func (f writerFunc) Write(p []byte) (int, error) {
	f()
	return io.Discard.Write(p)
}

func TestReaders_TakeADeletedCheckpointForNoDamage(t *testing.T) {
	ctx := t.Context()
	for name, read := range map[string]func(r *repository.Repository, deleteAll func()) error{
		"export": func(r *repository.Repository, deleteAll func()) error {
			return transfer.Export(ctx, r, "web", 5, writerFunc(deleteAll), transfer.ExportOptions{})
		},
		"verify": func(r *repository.Repository, deleteAll func()) error {
			m, err := r.Manifest(ctx, "web", 5)
			if deleteAll(); err == nil {
				_, err = scrub.Verify(ctx, r, m, scrub.VerifyOptions{})
			}
			return err
		},
	} {
		r := mustCreate(t, smallConfig(newCrashFS(t, 1)))
		fiveGenerations(t, r)
		err := read(r, sync.OnceFunc(func() {
			for epoch := range uint64(5) {
				if _, err := prune.Delete(ctx, r, "web", epoch+1); err != nil && !errors.Is(err, repository.ErrNotFound) {
					t.Error(err)
				}
			}
		}))
		if !errors.Is(err, repository.ErrNotFound) || errors.Is(err, repository.ErrCorrupt) {
			t.Errorf("%s: %v, want that the checkpoint was deleted", name, err)
		}
	}
}
