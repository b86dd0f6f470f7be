package member

import (
	"context"
	"encoding/hex"
	"slices"
	"time"

	"fermata/imageio/basefile"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/imageio/tree"
)

// Limits for the base images that only guests on other nodes use. Each round reads their hashes from
// the repository, and looks up every new page in each of them.
const (
	maxSharedFiles = 8
	maxSharedBytes = 32 << 20 // describes 3 GiB
	maxSharedPacks = maxSharedBytes / (basefile.PartPages * basefile.PageCost)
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
	for _, shared := range w.sharedFiles(ctx, s, repo) {
		f := shared.file
		if s.refersTo(f) {
			continue
		}
		repo.Sample(ctx, shared.packs)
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

// sharedFile is a base image of guests on other nodes.
type sharedFile struct {
	file  basefile.File
	packs []string // through which one of them refers to it, among others
}

// sharedFiles returns those that this node sees as well. It takes them from the first checkpoint of this incarnation
// that it can read. A large cluster does without, or each node would read what all others have stored.
func (w *worker) sharedFiles(ctx context.Context, s *session, repo *repository.Repository) []sharedFile {
	if w.shared != nil || w.chain.Direct() == 0 {
		return w.shared
	}
	m := repo.SmallManifest(ctx, manifest.Round{Cluster: s.cluster.Name, Epoch: w.chain.Direct()})
	if m == nil {
		return nil
	}
	w.shared = []sharedFile{}
	asked := map[basefile.File]bool{}
	for _, g := range m.Guests {
		for _, listed := range g.Files {
			f := basefile.File{Size: int64(listed.SizeBytes), Path: listed.Path}
			_, _ = hex.Decode(f.SHA256[:], []byte(listed.SHA256)) // the manifest is valid
			if !asked[f] && !s.refersTo(f) && len(w.shared) < maxSharedFiles && s.node.Images.Shares(ctx, f, listed.ModifiedUnixNS) {
				packs := tree.ListOf(m.Packs).Referring(repository.GuidesOf(g))
				w.shared = append(w.shared, sharedFile{f, packs[:min(len(packs), maxSharedPacks)]})
			}
			asked[f] = true
		}
	}
	return w.shared
}
