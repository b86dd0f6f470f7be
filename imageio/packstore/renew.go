package packstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/vfs"
)

// RenewMark is durable.Dir.Renew for an empty file of the store: a mark of damage, or the record of a move.
func (s *Store) RenewMark(f File, before time.Time) (bool, error) {
	if size, err := s.SizeOf(f); err != nil || size > 0 { // a sweep settles such a move
		return false, err
	}
	token, err := s.files.Names.Token()
	if err != nil {
		return false, err
	}
	return s.files.Renew(filepath.Join(s.shard(f.ID), f.ID.String()+emptyInfix+token), s.pathOf(f), before)
}

// Renew replaces the file of a pack with a verified copy, and returns its header and size. It calls proceed between the
// two.
//
// Preconditions: round has claimed the pack, and has no outcome while proceed succeeds. Otherwise a pack that has been
// removed or has moved could get its name back.
//
// On error: ErrPackMissing, damage, or an error of proceed or the file system. The pack is as it was.
func (s *Store) Renew(ctx context.Context, id pack.ID, round manifest.Round, proceed func() error,
) (h pack.Header, size int64, err error) {
	if err := s.Require(ctx, []string{id.String()}); err != nil {
		return h, 0, err
	}
	temp := s.unfinishedPath(id, round)
	size, err = s.copyTo(ctx, temp, id)
	if err == nil {
		h, err = s.verifyCopy(ctx, temp, id)
	}
	if err == nil {
		err = proceed()
	}
	if err == nil {
		err = s.files.FS.Rename(temp, s.path(id))
	}
	if err == nil {
		return h, size, s.files.FS.SyncName(s.path(id))
	}
	_ = s.files.FS.Remove(temp) // otherwise a sweep does
	return h, 0, fmt.Errorf("renew %s: %w", pack.Name(id), err)
}

func (s *Store) copyTo(ctx context.Context, temp string, id pack.ID) (size int64, err error) {
	from, err := s.Open(id)
	if err != nil {
		return 0, err
	}
	defer func() { _ = from.Close() }() // only read
	to, err := s.files.FS.Create(temp)
	if err != nil {
		return 0, err
	}
	buf := make([]byte, vfs.BufferBytes)
	for err == nil {
		n, readErr := from.ReadAt(buf, size)
		_, err = to.Write(buf[:n])
		size, err = size+int64(n), cmp.Or(err, readErr, ctx.Err())
	}
	if err == io.EOF {
		err = to.Sync()
	}
	return size, errors.Join(err, to.Close())
}

// verifyCopy checks every byte against a checksum, so that a bad read does not replace a good file.
func (s *Store) verifyCopy(ctx context.Context, path string, id pack.ID) (pack.Header, error) {
	h, err := pack.ReadHeader(s.files.FS, path, id)
	if err != nil {
		return h, err
	}
	t, err := pack.ReadTrailer(s.files.FS, path, id, s.files.Domain)
	if err != nil {
		return h, err
	}
	f, err := s.files.FS.Open(path)
	if err != nil {
		return h, err
	}
	defer func() { _ = f.Close() }() // only read
	var stored []byte
	raw := make([]byte, pack.MaxRunBytes)
	for _, run := range t.Runs {
		if stored, err = pack.ReadRun(f, run, stored); err == nil {
			_, err = s.decoder.Decode(raw, run, stored)
		}
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return h, err
		}
	}
	return h, nil
}

// Header reads the header of a pack. Unlike RoundOf, it accepts the pack of any repository.
func (s *Store) Header(f File) (pack.Header, error) {
	return pack.ReadHeader(s.files.FS, s.pathOf(f), f.ID)
}
