// Package packstore keeps the packs of a repository: it creates, lists, opens and
// removes them.
//
// No other package knows where the packs of a repository are or how their files are named.
//
// The name of a pack's file includes the state of the pack (State). Processes on all
// nodes agree by renaming files, without locks; FORMAT.md explains why that is safe.
package packstore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"fermata/imageio/basefile"
	"fermata/imageio/damage"
	"fermata/imageio/durable"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/sentinel"
	"fermata/imageio/vfs"
)

// ErrPackMissing means that a sweep removed a pack before the round that relies on it had
// claimed it. Abort the round; the next one stores the pages again.
var ErrPackMissing = sentinel.New("aborted", "pack is missing")

// Store holds the packs of one repository.
//
// Concurrency: all methods may be called from any goroutine.
type Store struct {
	Bases  basefile.Finder // immutable; opens the files that reference packs describe
	Tier   string          // immutable; directory of the transient packs; empty: there is none
	Frugal bool            // immutable; see pack.Options

	files      *durable.Dir // immutable
	repository string       // immutable; ID of the repository, which is in every pack
	workers    int          // immutable
	decoder    *pack.Decoder
}

// New returns the store in the directory of a repository. workers is how many goroutines
// may decode packs for one reader.
func New(files *durable.Dir, repository string, workers int, bases basefile.Finder) *Store {
	return &Store{Bases: bases, files: files, repository: repository, workers: workers, decoder: &pack.Decoder{Domain: files.Domain}}
}

// Workers returns how many goroutines may decode packs for one reader.
func (s *Store) Workers() int { return s.workers }

// Decoder returns the decoder for runs of these packs.
func (s *Store) Decoder() *pack.Decoder { return s.decoder }

// Prepare creates the directories of an empty store. It creates all of them at once, so
// that no checkpoint has to wait until a new directory is durable. Unless prepare is nil,
// Prepare calls it with the directory of all packs while that is still empty.
func (s *Store) Prepare(ctx context.Context, prepare func(ctx context.Context, dir string) error) error {
	if err := s.files.Mkdir(s.dir()); err != nil {
		return err
	}
	if prepare != nil {
		if err := prepare(ctx, s.dir()); err != nil {
			return fmt.Errorf("prepare %s: %w", s.dir(), err)
		}
	}
	for i := range 256 {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := s.files.Mkdir(filepath.Join(s.dir(), fmt.Sprintf("%02x", i))); err != nil {
			return err
		}
	}
	return s.files.FS.SyncDir(s.dir())
}

// Create starts a pack for a round. Readers do not see it until it is finalised. room is
// the number of bytes to reserve for it; 0 reserves nothing.
func (s *Store) Create(round manifest.Round, node string, room int64) (*pack.Writer, error) {
	id, err := pack.NewID(s.files.Names)
	if err != nil {
		return nil, err
	}
	p, err := s.create(id, round, node, room)
	if !errors.Is(err, fs.ErrNotExist) {
		return p, err
	}
	// The directory is one of those that Prepare made, unless the repository was copied
	// by a tool that leaves empty directories out.
	if err := s.files.Ensure(s.dir()); err != nil {
		return nil, err
	}
	if err := s.files.Ensure(s.shard(id)); err != nil {
		return nil, err
	}
	return s.create(id, round, node, room)
}

// CreateTransient is Create for a pack in the tier.
func (s *Store) CreateTransient(round manifest.Round, node string) (*pack.Writer, error) {
	id, err := pack.NewID(s.files.Names)
	if err != nil {
		return nil, err
	}
	return s.create(id.AsTransient(), round, node, 0)
}

func (s *Store) create(id pack.ID, round manifest.Round, node string, room int64) (*pack.Writer, error) {
	h := pack.Header{ID: id, Repository: s.repository, Cluster: round.Cluster, Epoch: round.Epoch, Node: node}
	opt := pack.Options{Domain: s.files.Domain, Room: room, Frugal: s.Frugal}
	return pack.Create(s.files.FS, s.unfinishedPath(id, round), s.path(id), h, opt)
}

// Size returns the length of a pack that new rounds can rely on.
//
// On error: fs.ErrNotExist if there is no such pack, or if it has been withdrawn.
func (s *Store) Size(id pack.ID) (int64, error) {
	info, err := s.files.FS.Stat(s.path(id))
	return info.Size, err
}

// ParseIDs parses the IDs of packs, as a manifest lists them.
func ParseIDs(names []string) ([]pack.ID, error) {
	ids := make([]pack.ID, len(names))
	for i, s := range names {
		var err error
		if ids[i], err = pack.ParseID(s); err != nil {
			return nil, err
		}
	}
	return ids, nil
}

// RoundOf returns the round that made a pack. If the header is damaged, RoundOf reads the
// copy in the trailer.
func (s *Store) RoundOf(f File) (manifest.Round, error) {
	path := s.pathOf(f)
	h, err := pack.ReadHeader(s.files.FS, path, f.ID)
	if errors.Is(err, damage.ErrCorrupt) {
		t, terr := pack.ReadTrailer(s.files.FS, path, f.ID, s.files.Domain)
		if terr != nil {
			return manifest.Round{}, err
		}
		h, err = t.Header, nil
	}
	if err != nil {
		return manifest.Round{}, err
	}
	if h.Repository != s.repository {
		return manifest.Round{}, damage.New(pack.Name(f.ID), fmt.Errorf("belongs to repository %.80q", h.Repository))
	}
	return manifest.Round{Cluster: h.Cluster, Epoch: h.Epoch}, nil
}

// MarkDamaged creates a mark beside a pack, so that later checkpoints store its pages
// again instead of relying on it.
func (s *Store) MarkDamaged(id pack.ID) error {
	if _, err := s.Size(id); err != nil {
		return err
	}
	if err := vfs.WriteFile(s.files.FS, s.damagedPath(id), nil); err != nil {
		return err
	}
	return s.files.FS.SyncDir(s.shard(id))
}

// MarkWhole removes the mark of a pack that turned out to be intact, e.g. because its
// disk is readable again.
func (s *Store) MarkWhole(id pack.ID) error {
	if _, err := s.files.FS.Stat(s.damagedPath(id)); err != nil {
		return err
	}
	if err := s.files.FS.Remove(s.damagedPath(id)); err != nil {
		return err
	}
	return s.files.FS.SyncDir(s.shard(id))
}
