package repository_test

import (
	"bytes"
	"math/rand/v2"
	"path/filepath"
	"testing"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/repository"
	"fermata/imageio/vfs"
)

func TestPatch_OnATierReadsALeafWholeOnlyOnce(t *testing.T) {
	stable := mustCreate(t, repository.Config{Dir: filepath.Join(t.TempDir(), "r"), TierDir: t.TempDir()})
	g, r, rng := firstGeneration(t, stable), stable.OnTier(vfs.OS{}), rand.New(rand.NewPCG(1, 1))
	g.base, _ = r.Rebase(g.base, nil)
	size, epoch := int64(len(g.b)), uint64(1)
	read := func() int64 {
		epoch++
		g.write(rng, int(epoch)*object.PageBytes, 100, 1)
		src := tracked{known: known{bytes.NewReader(g.b), size, extent.Of(extent.Extent{Len: size})}, changed: g.written}
		_, images, err := round(t.Context(), r, epoch, func(w *repository.Writer) (*repository.Image, error) {
			return w.PutImage(t.Context(), src, repository.PutOptions{Base: g.base, Patch: true})
		})
		if err != nil || images[0].Ref != refByHand(g.b) {
			t.Fatalf("generation %d is wrong: %v", epoch, err)
		}
		g.stored(images[0])
		return images[0].Stats.ChangedBytes
	}
	for _, want := range []int64{object.LeafBytes, object.PageBytes, object.PageBytes} {
		if got := read(); got != want {
			t.Errorf("generation %d has read %d bytes, want %d", epoch, got, want)
		}
	}
	r.ForgetTransient(func(pack.ID) bool { return false })
	if got := read(); got <= object.PageBytes {
		t.Errorf("%d bytes were read although the tier has lost the other pages", got)
	}
}
