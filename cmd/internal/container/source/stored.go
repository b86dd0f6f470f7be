package source

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"fermata/cmd/internal/container/imagestore"
	"fermata/cmd/internal/container/rootfs"
)

// stored is an image of the user's Docker or Podman. It is saved only if a cache lacks it.
type stored struct {
	store imagestore.Store
	id    string
	saved Image // the last archive, which still knows the configuration when it is closed
}

func openStored(ctx context.Context, store imagestore.Store, name string) (Image, error) {
	id, err := store.ID(ctx, name)
	if err != nil {
		return nil, err
	}
	return &stored{store: store, id: id}, nil
}

// withArchive saves the image in a directory for as long as use runs.
func (s *stored) withArchive(ctx context.Context, dir string, use func() error) (err error) {
	f, err := os.CreateTemp(dir, "saved")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.Remove(f.Name())) }()
	if err := errors.Join(s.store.Save(ctx, s.id, f), f.Close()); err != nil {
		return err
	}
	saved, err := openPath(f.Name(), "")
	if err != nil {
		return err
	}
	s.saved = saved
	return errors.Join(use(), saved.Close())
}

func (s *stored) readConfiguration(ctx context.Context) error {
	if s.saved != nil {
		return nil
	}
	return s.withArchive(ctx, "", func() error { return nil })
}

// Identity implements Image.
func (s *stored) Identity() string { return s.id }

// Write implements Image. The archive lies beside the result, because /tmp is often small.
func (s *stored) Write(ctx context.Context, to rootfs.Target, p Progress) (root Root, err error) {
	err = s.withArchive(ctx, filepath.Dir(to.Scratch.Name()), func() error {
		root, err = s.saved.Write(ctx, to, p)
		return err
	})
	return root, err
}

// StopSignal implements Image.
func (s *stored) StopSignal(ctx context.Context) (string, error) {
	if err := s.readConfiguration(ctx); err != nil {
		return "", err
	}
	return s.saved.StopSignal(ctx)
}

// Service implements Image.
func (s *stored) Service(ctx context.Context) (Service, error) {
	if err := s.readConfiguration(ctx); err != nil {
		return Service{}, err
	}
	return s.saved.Service(ctx)
}

// Close implements Image.
func (*stored) Close() error { return nil }
