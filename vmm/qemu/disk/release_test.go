package disk

import (
	"slices"
	"testing"

	"fermata/imageio/extent"
)

func TestTrims(t *testing.T) {
	const k = 1 << 10
	parts := extent.Of(
		extent.Extent{Len: 128 * k},
		extent.Extent{Off: 132 * k, Len: 120 * k}, // no whole cluster
		extent.Extent{Off: 316 * k, Len: 136 * k},
		extent.Extent{Off: 1024 * k, Len: 2 * trimBytes}, // beyond the end
	)
	want := []extent.Extent{
		{Off: 1024 * k, Len: trimBytes}, {Off: 1024*k + trimBytes, Len: 192 * k}, {Off: 320 * k, Len: 128 * k}, {Off: 64 * k, Len: 64 * k},
	}
	if got := trims(parts, trimBytes+1217*k); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if got := trims(extent.Of(extent.Extent{Len: largestDisk}), largestDisk); len(got) != maxTrims {
		t.Errorf("%d requests for the largest disk, want %d", len(got), maxTrims)
	}
}
