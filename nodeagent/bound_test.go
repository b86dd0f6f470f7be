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
	b := newRig(t, 1)
	path, want := filepath.Join(t.TempDir(), "0", strings.Repeat("a", 64), "root"), fileVersion(1)
	b.need(os.MkdirAll(filepath.Dir(path), 0o700))
	b.need(os.WriteFile(path, want, 0o400))
	g := b.cluster.Guests()[0]
	g.Spec.Disks = []*api.DiskSpec{{Name: provenance.BindsDisk, Path: path, Format: "raw", ReadOnly: true}}
	b.cache(0, 1)
	images := []*api.NodeImage{b.checkpoint(2), b.checkpoint(3)}
	b.need(os.Remove(path))

	repo, err := b.agent.storage.Within(t.Context())
	b.need(err)
	for i, image := range images {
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
