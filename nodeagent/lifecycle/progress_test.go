package lifecycle

import (
	"os"
	"path/filepath"
	"testing"

	"fermata/imageio/extent"
	"fermata/imageio/repository"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
)

// TestProgress_LeavesOutHoles checks and restores a large disk with little data.
func TestProgress_LeavesOutHoles(t *testing.T) {
	const dataBytes = 8192
	data := make([]byte, dataBytes)
	fill(data)
	f, err := os.Create(filepath.Join(t.TempDir(), "restored"))
	if err == nil {
		_, err = f.Write(data)
	}
	if err != nil || f.Truncate(1<<30) != nil {
		t.Fatal("cannot create the disk: ", err)
	}
	t.Cleanup(func() { _ = f.Close() }) // nobody needs its content
	r := newDiskRig(t, nil)
	b, check := r.store(map[string]repository.Source{
		storage.KindDiskData: repository.SectionOf(f, 0, 1<<30, extent.Of(extent.Extent{Len: dataBytes})),
	})
	var totals []uint64
	images, depths := []*api.GuestImage{b.image}, []pages.Depth{pages.DiskTrees}
	err = r.keeper.checkImages(t.Context(), b.reader, images, depths, check.space, func(u *api.CheckGuestsUpdate) error {
		totals = append(totals, u.GetTotalBytes())
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	b.updates = newReporter(func(u *api.CreateGuestsUpdate) error {
		totals = append(totals, u.GetTotalBytes())
		return nil
	})
	if err := b.readObject(t.Context(), b.image.Objects[0], f); err != nil {
		t.Fatal(err)
	}
	if len(totals) < 2 || totals[0] != dataBytes || totals[len(totals)-1] != dataBytes {
		t.Errorf("the totals are %v, want %d for the check and for the restore", totals, dataBytes)
	}
}
