package nodeagent

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"fermata/imageio/baseimage"
	"fermata/imageio/extent"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// TestRounds_ContainStoredBases follows a base image that two guests share, and that the repository
// loses while they run.
func TestRounds_ContainStoredBases(t *testing.T) {
	b, ctx := newRig(t, 2), t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	content := make([]byte, mib)
	must(rand.NewChaCha8([32]byte{}).Read(content))
	operator, err := repository.Open(ctx, repository.Config{Dir: b.agent.cfg.Repository.Dir})
	must(nil, err)
	img, err := baseimage.Add(ctx, operator, "golden", repository.SectionOf(bytes.NewReader(content), 0, mib, extent.Of(extent.Extent{Len: mib})), baseimage.AddOptions{})
	must(nil, err)
	for _, g := range b.cluster.Guests() {
		g.Spec.Disks = []*api.DiskSpec{{Name: "root", Image: "golden", ImageContent: storage.ObjectOf(storage.KindDiskBase, "root", img.Ref), ReadOnly: true}}
	}
	wantBase := func(image *api.NodeImage) {
		t.Helper()
		reader, err := operator.NewReader(ctx, image.Packs)
		must(nil, err)
		for _, g := range image.Guests {
			ref, err := storage.RefOf(storage.Find(g, storage.KindDiskBase, "root"))
			must(nil, err)
			if got, err := reader.ReadBytes(ctx, ref, mib); err != nil || !bytes.Equal(got, content) {
				t.Errorf("the checkpoint lacks the base image of guest %s (%v)", g.Guest, err)
			}
		}
	}
	// The first guest has a half of the image in its page cache. The node has no copy to read.
	ram := b.machines[0].Memory()[0]
	f, err := os.OpenFile(ram.Path, os.O_WRONLY, 0)
	must(nil, err)
	defer f.Close()
	must(f.WriteAt(content[:mib/2], int64(ram.Size)-mib/2))
	first := b.checkpoint(2)
	wantBase(first)
	if first.Reports[0].MemoryOnDiskBytes != mib/2 || first.StoredBytes > mib/4 {
		t.Errorf("%d bytes stored for %d bytes of memory on disks, want only references", first.StoredBytes, first.Reports[0].MemoryOnDiskBytes)
	}

	must(baseimage.Remove(ctx, operator, "golden"))
	must(nil, operator.Abort(ctx, "c", 2, "as good as deleted"))
	must(prune.Sweep(ctx, operator))
	nodeCopy := filepath.Join(b.cluster.Guests()[0].Dir, hostfile.BaseLink("root"))
	must(nil, os.WriteFile(nodeCopy, content[:mib/2], 0o600))
	must(nil, b.cut(3, stepBudget))
	if _, err := b.persist(3); fault.ClassOf(err) != fault.Corrupt {
		t.Errorf("with an incomplete copy: %v, want class corrupt", err)
	}
	b.finish(3, false)
	must(nil, os.WriteFile(nodeCopy, content, 0o600))
	wantBase(b.checkpoint(4))
	must(nil, os.Remove(nodeCopy))
	wantBase(b.checkpoint(5))
}
