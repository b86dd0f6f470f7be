package capture

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"testing"

	"fermata/imageio/extent"
)

func TestRehearsal_SamplesEachPartOnceAndNothingHidden(t *testing.T) {
	const size = 10*chunkBytes + 100 // the end is no whole page
	path := filepath.Join(t.TempDir(), "file")
	check(t, os.WriteFile(path, bytes.Repeat([]byte{1}, size), 0o600))
	hidden := extent.Of(extent.Extent{Off: chunkBytes / 2, Len: 2 * chunkBytes})
	copier := NewBudget(0).Copier(File{Name: "file", Path: path}, nil)
	defer func() { check(t, copier.Disarm()) }()
	r, err := copier.Rehearsal(t.Context(), Hidden{"file": hidden})
	check(t, err)
	if want := size - hidden.Bytes(); r.Bytes() != want {
		t.Errorf("%d bytes to copy, want %d", r.Bytes(), want)
	}
	barred := hidden.Clone()
	stored, err := r.Storing(t.Context(), func(_ context.Context, o Object) error {
		for e := range o.Data().All() {
			if barred.Overlaps(e) || e.End() > size {
				t.Errorf("a sample has %s, which is hidden, beyond the end or in an earlier sample", e)
			}
			barred.Add(e)
		}
		return nil
	})
	if err != nil || stored <= 0 || barred.Bytes() == hidden.Bytes() {
		t.Errorf("storing takes %s, %v, want an estimate from samples", stored, err)
	}
	if copied, err := r.Copying(t.Context()); err != nil || copied <= 0 {
		t.Errorf("copying takes %s, %v, want an estimate", copied, err)
	}
}
