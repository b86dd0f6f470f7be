package repository_test

import (
	"bytes"
	"testing"

	"fermata/imageio/object"
	"fermata/imageio/repository"
)

// guided stores images, and returns their packs and the guide of each.
func guided(t *testing.T, r *repository.Repository, images ...[]byte) ([]string, map[repository.Ref]string) {
	t.Helper()
	w, err := r.NewWriter(repository.WriterConfig{Cluster: "web", Epoch: 1, Node: "n1"})
	succeed(t, err)
	guides := map[repository.Ref]string{}
	for _, image := range images {
		ref, err := w.PutBytes(t.Context(), image)
		succeed(t, err)
		guides[ref] = ""
	}
	result, err := w.Finish(t.Context())
	succeed(t, err)
	for ref := range guides {
		guides[ref] = w.Guide(ref)
	}
	return result.Packs, guides
}

func TestGuide_SparesTrailersAndIsOnlyAHint(t *testing.T) {
	cfg := smallConfig(newCrashFS(t, 1))
	cfg.PackBytes, cfg.RunBytes = object.LeafBytes/2, 64<<10
	r := mustCreate(t, cfg)
	memory, other := noise(1, 12*object.LeafBytes), noise(2, object.PageBytes)
	packs, guides := guided(t, r, memory, other)
	ref, pages := refByHand(memory), len(memory)/object.PageBytes

	for name, c := range map[string]struct {
		guide  string
		sparse bool
	}{
		"its own": {guides[ref], true}, "none": {"", false}, "garbage": {"AQID", false},
		"that of another image": {guides[refByHand(other)], false},
	} {
		t.Run(name, func(t *testing.T) {
			reader, err := r.NewGuidedReader(packs)
			succeed(t, err)
			reader.Follow(ref, c.guide)
			image, err := reader.Open(t.Context(), ref)
			succeed(t, err)
			const at = 5*object.LeafBytes + 100
			part := make([]byte, 3*object.PageBytes)
			if _, err := image.ReadAt(t.Context(), part, at); err != nil || !bytes.HasPrefix(memory[at:], part) {
				t.Fatalf("wrong content, or %v", err)
			}
			if known := reader.Objects(); c.sparse != (known < pages/2) {
				t.Errorf("the reader knows %d objects of an image with %d pages", known, pages)
			}
			if size, known := reader.DataBytes(ref); c.sparse && (!known || size != int64(len(memory))) {
				t.Errorf("the guide says %d bytes of data, want %d", size, len(memory))
			}
			if all, err := reader.ReadBytes(t.Context(), ref, ref.Size); err != nil || !bytes.Equal(all, memory) {
				t.Errorf("wrong image, or %v", err)
			}
		})
	}
}

func TestInherit_KnowsTheTrailersOfTheSamePacksOnly(t *testing.T) {
	cfg := smallConfig(newCrashFS(t, 1))
	cfg.PackBytes, cfg.RunBytes = object.LeafBytes/2, 64<<10
	r, memory := mustCreate(t, cfg), noise(1, 2*object.LeafBytes)
	packs, _ := guided(t, r, memory)
	ref := refByHand(memory)
	open := func(packs []string) *repository.Reader {
		reader, err := r.NewGuidedReader(packs)
		succeed(t, err)
		return reader
	}
	earlier, same, fewer := open(packs), open(packs), open(packs[1:])
	_, err := earlier.Leaves(t.Context(), ref)
	succeed(t, err)
	known := earlier.Objects()
	fewer.Inherit(earlier)
	if _, err := fewer.ReadBytes(t.Context(), ref, ref.Size); err == nil {
		t.Error("an image was read from a pack that its reader was not given")
	}
	if same.Inherit(earlier); same.Objects() != known {
		t.Errorf("the reader knows %d objects, want the %d of the earlier one", same.Objects(), known)
	}
	if all, err := same.ReadBytes(t.Context(), ref, ref.Size); err != nil || !bytes.Equal(all, memory) {
		t.Errorf("wrong image, or %v", err)
	}
}
