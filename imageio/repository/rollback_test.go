package repository_test

import (
	"slices"
	"testing"

	"fermata/imageio/manifest"
	"fermata/imageio/prune"
)

func TestPrune_RespectsARollback(t *testing.T) {
	fsys := newCrashFS(t, 1)
	r := mustCreate(t, smallConfig(fsys))
	wantAfterPrune := func(last int, want ...uint64) {
		t.Helper()
		plan, err := prune.NewPlan(t.Context(), r, prune.Options{Retention: prune.Retention{Last: last}})
		succeed(t, err)
		_, err = plan.Execute(t.Context())
		succeed(t, err)
		entries, err := r.Checkpoints(t.Context(), "web")
		succeed(t, err)
		var left []uint64
		for _, e := range entries {
			left = append(left, e.Epoch)
		}
		if !slices.Equal(left, want) {
			t.Fatalf("keeping the last %d leaves %v, want %v", last, left, want)
		}
	}
	for epoch := range 6 {
		mustCheckpoint(t, r, uint64(epoch+1), guestImages(epoch))
	}
	succeed(t, r.NoteRestart(manifest.Round{Cluster: "web", Epoch: 3}, 7))
	wantAfterPrune(2, 2, 3, 5, 6)
	mustCheckpoint(t, r, 8, guestImages(8))
	wantAfterPrune(2, 3, 6, 8)
	wantAfterPrune(1, 8)
	succeed(t, r.NoteRestart(manifest.Round{Cluster: "web", Epoch: 8}, 9)) // leaves nothing behind
	wantOnlyLiveFiles(t, r, fsys)
}
