package storage

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"path/filepath"
	"time"

	"fermata/imageio/vfs"
	"fermata/protocol/api"
)

// An operation is repeated so often, or until so much time has passed. That is no load for a metadata server.
const (
	metadataRepeats = 32
	metadataTime    = 500 * time.Millisecond
)

// timeMetadata times the operations on names that a round makes, one after the other. All nodes use the same
// directory, as they do for claims. If the process dies, the next call removes what it has left.
func timeMetadata(ctx context.Context, fsys vfs.FS, dir, node string) (_ *api.MetadataTimes, err error) {
	if err := fsys.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	first, second := filepath.Join(dir, node), filepath.Join(dir, node+"+link") // no node has that name
	clean := func() (err error) {
		for _, name := range []string{first, second} {
			if removeErr := fsys.Remove(name); !errors.Is(removeErr, fs.ErrNotExist) {
				err = errors.Join(err, removeErr)
			}
		}
		return err
	}
	if err := clean(); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, clean()) }()

	lookup := func() error { // of a new name, for which the client has no answer yet
		if _, err := fsys.Stat(first + "+" + rand.Text()); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	create := func() error {
		f, err := fsys.Create(first)
		if err != nil {
			return err
		}
		return errors.Join(f.Close(), fsys.Remove(first))
	}
	commit := func() error {
		if err := vfs.WriteFile(fsys, first, make([]byte, 4096)); err != nil {
			return err
		}
		if err := fsys.Link(first, second); err != nil {
			return err
		}
		return errors.Join(fsys.SyncName(second), clean())
	}
	times := &api.MetadataTimes{}
	for _, op := range []struct {
		run  func() error
		mean *uint64
	}{{lookup, &times.LookupNs}, {create, &times.CreateNs}, {commit, &times.CommitNs}} {
		begun, done := time.Now(), 0
		for ; done == 0 || done < metadataRepeats && time.Since(begun) < metadataTime; done++ {
			if err := context.Cause(ctx); err != nil {
				return nil, err
			}
			if err := op.run(); err != nil {
				return nil, err
			}
		}
		*op.mean = uint64(time.Since(begun)) / uint64(done)
	}
	return times, nil
}
