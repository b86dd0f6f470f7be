package packstore

import (
	"context"
	"fmt"
	"math"
	"path/filepath"
	"strconv"
	"strings"

	"fermata/imageio/durable"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
)

// The names of files and directories; FORMAT.md says what each means.
const (
	dirName          = "packs"
	finalSuffix      = ".pack"
	unfinishedSuffix = finalSuffix + durable.TempSuffix
	condemnedInfix   = ".pack.condemned."
	movedInfix       = ".pack.moved."
	emptyInfix       = ".pack.empty."
	damagedSuffix    = ".pack.damaged"
	shardDigits      = 2
	epochDigits      = 20 // of the largest uint64
)

// State is the state of a pack. The name of its file shows it.
type State int

const (
	Final      State = iota + 1 // whole and durable: rounds may rely on it
	Unfinished                  // being written
	Condemned                   // about to be removed, or moved: no round relies on it any more
	Damaged                     // a mark beside a damaged pack
	Moved                       // its needed objects are in another pack
	Empty                       // an empty file that is about to replace the bytes of a moved pack
)

// File is one file of a Store.
type File struct {
	ID    pack.ID
	State State
	Round manifest.Round // of an unfinished pack
	To    pack.ID        // of a moved pack
	name  string
}

func (s *Store) dir() string { return filepath.Join(s.files.Path, dirName) }

func (s *Store) shard(id pack.ID) string {
	if s.Tier != "" && id.Transient() {
		return s.Tier
	}
	return filepath.Join(s.dir(), id.String()[:shardDigits])
}

// FinalName returns the name of the file of a complete pack.
func FinalName(id pack.ID) string { return id.String() + finalSuffix }

func (s *Store) path(id pack.ID) string { return filepath.Join(s.shard(id), FinalName(id)) }

func (s *Store) pathOf(f File) string { return filepath.Join(s.shard(f.ID), f.name) }

func (s *Store) unfinishedPath(id pack.ID, e manifest.Round) string {
	return filepath.Join(s.shard(id), fmt.Sprintf("%s.%s.%0*d%s", id, e.Cluster, epochDigits, e.Epoch, unfinishedSuffix))
}

func (s *Store) damagedPath(id pack.ID) string {
	return filepath.Join(s.shard(id), id.String()+damagedSuffix)
}

func (s *Store) condemnedPath(id pack.ID, token string) string {
	return filepath.Join(s.shard(id), id.String()+condemnedInfix+token)
}

func (s *Store) movedPath(id, to pack.ID) string {
	return filepath.Join(s.shard(id), id.String()+movedInfix+to.String())
}

func parseName(name string) (File, bool) {
	hexID, rest, ok := strings.Cut(name, ".")
	if !ok {
		return File{}, false
	}
	id, err := pack.ParseID(hexID)
	if err != nil {
		return File{}, false
	}
	f, rest := File{ID: id, name: name}, "."+rest
	switch {
	case rest == finalSuffix:
		f.State = Final
	case rest == damagedSuffix:
		f.State = Damaged
	case strings.HasPrefix(rest, condemnedInfix) && durable.IsToken(rest[len(condemnedInfix):]):
		f.State = Condemned
	case strings.HasPrefix(rest, movedInfix):
		f.State = Moved
		if f.To, err = pack.ParseID(rest[len(movedInfix):]); err != nil {
			return File{}, false
		}
	case strings.HasPrefix(rest, emptyInfix) && durable.IsToken(rest[len(emptyInfix):]):
		f.State = Empty
	case strings.HasSuffix(rest, unfinishedSuffix):
		f.State = Unfinished
		cluster, digits, ok := strings.Cut(strings.TrimSuffix(rest[1:], unfinishedSuffix), ".")
		if !ok || manifest.ValidCluster(cluster) != nil || len(digits) != epochDigits {
			return File{}, false
		}
		epoch, err := strconv.ParseUint(digits, 10, 64)
		if err != nil {
			return File{}, false
		}
		f.Round = manifest.Round{Cluster: cluster, Epoch: epoch}
	default:
		return File{}, false
	}
	return f, true
}

// List returns all files of the store.
func (s *Store) List(ctx context.Context) ([]File, error) {
	part, err := s.ListPart(ctx, 0, math.MaxInt)
	return part.Files, err
}

// Part is the files in some of the directories of a Store.
type Part struct {
	Files []File
	Next  int // where the next part begins

	skipped map[string]bool // directories
}

// Covers reports whether the part has the files of a pack, if there are any.
func (p Part) Covers(id pack.ID) bool { return !p.skipped[id.String()[:shardDigits]] }

// ListPart lists directories until it has at least the wanted number of files, or all. from is 0, or the Next of an
// earlier part.
func (s *Store) ListPart(ctx context.Context, from, wanted int) (Part, error) {
	shards, err := s.files.List(s.dir())
	if err != nil {
		return Part{}, err
	}
	part := Part{skipped: map[string]bool{}}
	for i := range shards {
		shard := shards[(from+i)%len(shards)]
		if len(part.Files) >= wanted {
			part.skipped[shard] = true
			continue
		}
		if err := ctx.Err(); err != nil {
			return Part{}, err
		}
		names, err := s.files.List(filepath.Join(s.dir(), shard))
		if err != nil {
			return Part{}, err
		}
		for _, name := range names {
			if f, ok := parseName(name); ok && strings.HasPrefix(name, shard) {
				part.Files = append(part.Files, f)
			}
		}
		part.Next = (from + i + 1) % len(shards)
	}
	return part, nil
}
