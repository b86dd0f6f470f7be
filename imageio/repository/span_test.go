package repository_test

import (
	"bytes"
	"slices"
	"testing"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/repository"
)

// A run is stored from the worker's read buffer while its pages follow each other there. Here a zero page, a repeated
// page, the end of a leaf and the short end of the image interrupt that, at every place in a run.
func TestPut_RunsSurviveTheReuseOfTheReadBuffer(t *testing.T) {
	image := noise(1, 3*object.LeafBytes+5*object.PageBytes+100)
	pages := slices.Collect(slices.Chunk(image, object.PageBytes))
	for i := 20; i+40 < len(pages); i += 73 {
		clear(pages[i])
		copy(pages[i+35], pages[i-1])
	}
	size := int64(len(image))
	for name, source := range map[string]repository.Source{
		"read": repository.SectionOf(bytes.NewReader(image), 0, size, extent.Of(extent.Extent{Len: size})),
		"lent": repository.LentBytes(image),
	} {
		cfg := smallConfig(newCrashFS(t, 1))
		cfg.Workers, cfg.PackBytes, cfg.RunBytes = 1, object.LeafBytes, 24*object.PageBytes
		r := mustCreate(t, cfg)
		w, err := r.NewWriter(repository.WriterConfig{Cluster: "web", Epoch: 1, Node: "n1"})
		succeed(t, err)
		_, err = w.PutImage(t.Context(), source, repository.PutOptions{})
		succeed(t, err)
		result, err := w.Finish(t.Context())
		succeed(t, err)
		reader, err := r.NewReader(t.Context(), result.Packs)
		succeed(t, err)
		if got, err := reader.ReadBytes(t.Context(), refByHand(image), size); err != nil || !bytes.Equal(got, image) {
			t.Errorf("%s: wrong image, or %v", name, err)
		}
	}
}
