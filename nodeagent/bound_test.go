package nodeagent

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/internal/provenance"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
)

// The guest has the same pages in its page cache, which must not make the copy refer to the original.
func TestRounds_KeepACopyOfBoundFiles(t *testing.T) {
	cache := t.TempDir()
	b := newRig(t, 1, func(c *Config) { c.AllowedPaths = []string{cache} })
	path, want := filepath.Join(cache, "0", strings.Repeat("a", 64), "root"), fileVersion(1)
	b.need(os.MkdirAll(filepath.Dir(path), 0o700))
	b.need(os.WriteFile(path, want, 0o400))
	g := b.cluster.Guests()[0]
	g.Spec.Disks = []*api.DiskSpec{{Name: provenance.BindsDisk, Path: path, Format: "raw", ReadOnly: true}}
	b.cache(0, 1)
	images := []*api.NodeImage{b.checkpoint(2), b.checkpoint(3)}
	b.need(os.Remove(path))
	last := &api.PrepareRoundRequest{Round: b.round(4), Nodes: []string{"n1"}, PauseBudgetMs: 60_000, LastChance: true}
	_, err := b.agent.PrepareRound(t.Context(), last)
	b.need(err)
	_, err = b.agent.CutRound(t.Context(), &api.CutRoundRequest{Round: last.Round})
	b.need(err)
	rescued, err := b.persist(4)
	b.need(err)

	repo, err := b.agent.storage.Within(t.Context())
	b.need(err)
	for i, image := range append(images, rescued) {
		stored := storage.Find(image.Guests[0], storage.KindBootFile, provenance.BindsDisk)
		if stored == nil {
			t.Fatalf("checkpoint %d has no copy", i)
		}
		ref, err := storage.RefOf(stored)
		b.need(err)
		reader, err := repo.NewReader(t.Context(), image.Packs)
		b.need(err)
		if got, err := reader.ReadBytes(t.Context(), ref, ref.Size); err != nil || !bytes.Equal(got, want) {
			t.Errorf("checkpoint %d gives %d other bytes: %v", i, len(got), err)
		}
	}
}
