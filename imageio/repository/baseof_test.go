package repository_test

import (
	"bytes"
	"slices"
	"testing"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
)

// TestBaseOf_LetsAnotherNodeStoreOnlyChanges continues, on a node that has stored nothing, an image that two
// checkpoints have written. The new checkpoint must keep all that it inherits when those are deleted.
func TestBaseOf_LetsAnotherNodeStoreOnlyChanges(t *testing.T) {
	const leaf, size = object.LeafBytes, 4*object.LeafBytes + 100
	cfg := smallConfig(newCrashFS(t, 1))
	first, node := mustCreate(t, cfg), mustOpen(t, cfg, 2)
	memory := make([]byte, size) // leaf 2 stays empty
	copy(memory, noise(1, 3*object.PageBytes))
	copy(memory[3*leaf:], noise(2, object.PageBytes))
	copy(memory[4*leaf:], noise(3, 100))
	older := mustCheckpoint(t, first, 1, map[string][]byte{"a": memory})
	copy(memory[leaf:], noise(4, object.PageBytes))
	m := mustCheckpoint(t, first, 2, map[string][]byte{"a": memory})
	ref := m.Guests[0].Objects[0].Ref()

	if _, _, err := node.BaseOf(t.Context(), ref); err == nil {
		t.Error("an image was found with an empty index")
	}
	m.Epoch++
	w, err := node.NewCopier(t.Context(), m.Round()) // it refreshes the index
	if err != nil {
		t.Fatal(err)
	}
	base, lacking, err := node.BaseOf(t.Context(), ref)
	if err != nil || !lacking.Empty() {
		t.Fatalf("lacking %v, %v", slices.Collect(lacking.All()), err)
	}
	memory[3*leaf]++
	changed := extent.Of(extent.Extent{Off: 3 * leaf, Len: leaf})
	source := tracked{known: known{ReaderAt: bytes.NewReader(memory), size: size, data: changed}, changed: changed}
	img, err := w.PutImage(t.Context(), source, repository.PutOptions{Base: base})
	if err != nil {
		t.Fatal(err)
	}
	if s := img.Stats; s.ChangedBytes != leaf || s.NonZeroBytes != 5*object.PageBytes+100 {
		t.Errorf("statistics %+v", s)
	}
	result, err := w.Finish(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	m.Packs, m.Guests[0].Objects[0].ID = result.Packs, img.Ref.ID
	if err := node.Commit(t.Context(), m); err != nil {
		t.Fatal(err)
	}
	for _, epoch := range []uint64{older.Epoch, m.Epoch - 1} {
		if _, err := prune.Delete(t.Context(), first, "web", epoch); err != nil {
			t.Fatal(err)
		}
	}
	wantRestore(t, first, m.Epoch, map[string][]byte{"a": memory})
}

func TestBaseOf_NamesLeavesWithUnknownPages(t *testing.T) {
	r := mustCreate(t, smallConfig(newCrashFS(t, 1)))
	page := noise(1, object.PageBytes)
	elsewhere := mustCheckpoint(t, r, 1, map[string][]byte{"a": page})
	memory := make([]byte, 2*object.LeafBytes)
	copy(memory, noise(2, object.PageBytes))
	copy(memory[object.LeafBytes+object.PageBytes:], page)
	m := mustCheckpoint(t, r, 2, map[string][]byte{"a": memory})
	r.Forget(packIDs(t, elsewhere))
	_, lacking, err := r.BaseOf(t.Context(), m.Guests[0].Objects[0].Ref())
	want := []extent.Extent{{Off: object.LeafBytes, Len: object.LeafBytes}}
	if got := slices.Collect(lacking.All()); err != nil || !slices.Equal(got, want) {
		t.Errorf("lacking %v, %v; want %v", got, err, want)
	}
}
