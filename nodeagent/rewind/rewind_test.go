package rewind

import (
	"bytes"
	"errors"
	"path/filepath"
	"testing"

	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/nodeagent/internal/pages"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
)

func TestTarget_RefusesLeavesOfAnotherImage(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	repo, err := repository.Create(t.Context(), repository.Config{Dir: filepath.Join(t.TempDir(), "r")})
	check(err)
	w, err := repo.NewWriter(repository.WriterConfig{Cluster: "c", Epoch: 1, Node: "n"})
	check(err)
	var refs [2]repository.Ref
	for i := range refs {
		refs[i], err = w.PutBytes(t.Context(), bytes.Repeat([]byte{byte(1 + i)}, object.PageBytes))
		check(err)
	}
	result, err := w.Finish(t.Context())
	check(err)
	reader, err := repo.NewGuidedReader(result.Packs)
	check(err)
	at := pages.Object{Kind: storage.KindMemory, Name: "ram"}
	image := &api.GuestImage{Objects: []*api.ImageObject{storage.ObjectOf(storage.KindMemory, "ram", refs[0])}}
	p := &Plan{source: Source{Reader: reader, Image: image}}
	for _, ref := range refs { // that of the checkpoint itself, and another
		leaves, err := reader.Leaves(t.Context(), ref)
		check(err)
		_, err = p.targetOf(t.Context(), at, pages.Origin{Ref: ref, Leaves: leaves})
		check(err)
		_, err = p.targetOf(t.Context(), at, pages.Origin{Ref: ref, Leaves: make([]object.ID, 1)})
		if !errors.Is(err, repository.ErrWrongLeaves) {
			t.Errorf("zeros under the name %s: %v", ref, err)
		}
	}
}
