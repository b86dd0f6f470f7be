package archive

import (
	"testing"

	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/imageio/vfs"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// repositoryWith creates /repo with one checkpoint of the cluster web for each memory, from epoch 1 on.
func repositoryWith(t *testing.T, fsys vfs.FS, memories ...[]byte) *repository.Repository {
	t.Helper()
	ctx := t.Context()
	r, err := repository.Create(ctx, repository.Config{FS: fsys, Dir: "/repo", Patience: -1})
	check(t, err)
	for i, data := range memories {
		epoch := uint64(i + 1)
		w, err := r.NewWriter(repository.WriterConfig{Cluster: "web", Epoch: epoch, Node: "n1"})
		check(t, err)
		ref, err := w.PutBytes(ctx, data)
		check(t, err)
		written, err := w.Finish(ctx)
		check(t, err)
		memory := manifest.Object{Kind: manifest.KindMemory, Name: "ram0", ID: ref.ID, SizeBytes: uint64(len(data))}
		check(t, r.Commit(ctx, &manifest.Manifest{
			Cluster: "web", Epoch: epoch, CreatedUnixNS: 1, Packs: written.Packs,
			Guests: []manifest.Guest{{Name: "a", Node: "n1", Objects: []manifest.Object{memory}}},
		}))
	}
	return r
}
