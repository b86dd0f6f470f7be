package repository_test

import (
	"bytes"
	"testing"

	"fermata/imageio/extent"
	"fermata/imageio/object"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
)

func TestAhead_IsUsedWhereItIsEqualAndStillThere(t *testing.T) {
	const size = 2 * object.LeafBytes
	for swept, want := range map[bool]int64{false: object.LeafBytes, true: 0} {
		r, memory := mustCreate(t, bigPacks(newCrashFS(t, 1))), image(1, size)
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		put := func(opt repository.PutOptions) func(*repository.Writer) (*repository.Image, error) {
			src := repository.SectionOf(bytes.NewReader(memory), 0, size, extent.Of(extent.Extent{Len: size}))
			return func(w *repository.Writer) (*repository.Image, error) { return w.PutImage(t.Context(), src, opt) }
		}
		sweep := func() {
			_, err := prune.Sweep(t.Context(), r)
			must(err)
		}
		_, images, err := round(t.Context(), r, 1, put(repository.PutOptions{Fingerprint: true}))
		must(err)
		var ahead repository.Ahead
		ahead.Add(images[0])
		if must(r.Abort(t.Context(), "web", 1, "ahead")); swept {
			sweep()
		}

		memory[size-1]++
		m, images, err := round(t.Context(), r, 2, put(repository.PutOptions{Ahead: &ahead}))
		must(err)
		if got := images[0].Stats.AheadBytes; got != want {
			t.Errorf("swept: %t: %d bytes were stored ahead, want %d", swept, got, want)
		}
		must(r.Commit(t.Context(), m))
		sweep()
		wantRestore(t, r, 2, map[string][]byte{"a": memory})
	}
}
