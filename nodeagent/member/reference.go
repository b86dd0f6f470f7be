package member

import (
	"context"
	"encoding/hex"
	"slices"
	"time"

	"fermata/imageio/basefile"
	"fermata/imageio/repository"
)

// Limits for the base images that only guests on other nodes use. Each round reads their hashes from
// the repository, and looks up every new page in each of them.
const (
	maxSharedFiles = 8
	maxSharedBytes = 32 << 20 // describes 3 GiB
	sharedBudget   = 2 * time.Second
)

// chooseReferences lets a round refer to pages in the base images of the cluster's guests. It does
// without an image whose hashes are not at hand, and then stores those pages.
func (w *worker) chooseReferences(ctx context.Context, s *session, repo *repository.Repository) {
	tables := s.node.Images.Tables()
	if tables.Limit == 0 {
		return
	}
	if w.chain.Direct() == 0 {
		s.awaitTables(ctx)
	}
	for _, g := range s.guests {
		for _, f := range g.Bases.Files() {
			if t := tables.Of(f); t != nil && !s.refersTo(f) {
				s.referred = append(s.referred, basefile.Known{File: f, Table: t})
			}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, sharedBudget)
	defer cancel()
	repo = repo.Within(ctx, 0)
	room := min(maxSharedBytes, tables.Limit-tables.Bytes())
	for _, f := range w.sharedFiles(ctx, s, repo) {
		if s.refersTo(f) {
			continue
		}
		if t, err := repo.TableOf(ctx, f, room); err == nil {
			s.referred = append(s.referred, basefile.Known{File: f, Table: t})
			room -= t.Bytes()
		}
	}
	s.pages.Writer.Refer(s.referred)
}

func (s *session) refersTo(f basefile.File) bool {
	return slices.ContainsFunc(s.referred, func(b basefile.Known) bool { return b.File.SHA256 == f.SHA256 })
}

// awaitTables waits at most recheckBudget until the guests' base images have been read. A first
// checkpoint gains most from references, and it cannot wait once live memory has been cut.
func (s *session) awaitTables(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, recheckBudget)
	defer cancel()
	for _, g := range s.guests {
		if err := s.node.Images.Learn(ctx, g.Cluster, g.Spec, &g.Bases); err != nil {
			s.node.Host.Log.Info("this checkpoint does not refer to a guest's base images", "cluster", g.Cluster, "guest", g.Spec.Name, "error", err)
		}
	}
}

// sharedFiles returns base images of guests on other nodes that this node sees as well. It takes
// them from the first checkpoint of this incarnation that it can read.
func (w *worker) sharedFiles(ctx context.Context, s *session, repo *repository.Repository) []basefile.File {
	if w.shared != nil || w.chain.Direct() == 0 {
		return w.shared
	}
	m, err := repo.Manifest(ctx, s.cluster.Name, w.chain.Direct())
	if err != nil {
		return nil // it may have been deleted
	}
	w.shared = []basefile.File{}
	asked := map[basefile.File]bool{}
	for _, g := range m.Guests {
		for _, listed := range g.Files {
			f := basefile.File{Size: int64(listed.SizeBytes), Path: listed.Path}
			_, _ = hex.Decode(f.SHA256[:], []byte(listed.SHA256)) // the manifest is valid
			if !asked[f] && !s.refersTo(f) && len(w.shared) < maxSharedFiles && s.node.Images.Shares(ctx, f, listed.ModifiedUnixNS) {
				w.shared = append(w.shared, f)
			}
			asked[f] = true
		}
	}
	return w.shared
}
