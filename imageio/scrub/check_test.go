package scrub_test

import (
	"errors"
	"slices"
	"testing"

	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/imageio/vfs/crashfs"
)

func TestCheck_LeavesDeletedCheckpointsOutOfItsProgress(t *testing.T) {
	ctx, config := t.Context(), repository.Config{FS: crashfs.New(1), Dir: "/repo", Patience: -1}
	r, err := repository.Create(ctx, config)
	if err != nil {
		t.Fatal(err)
	}
	for epoch := range uint64(4) {
		err = errors.Join(err, r.Commit(ctx, &manifest.Manifest{Cluster: "web", Epoch: epoch + 1, CreatedUnixNS: 1}))
	}
	for _, epoch := range []uint64{1, 3} {
		err = errors.Join(err, r.Bury(ctx, manifest.Round{Cluster: "web", Epoch: epoch}))
	}
	r, openErr := repository.Open(ctx, config) // this one does not know the tombstones
	if err := errors.Join(err, openErr); err != nil {
		t.Fatal(err)
	}
	var said [][2]int
	report, err := scrub.Check(ctx, r, scrub.CheckOptions{Progress: func(done, total int) {
		said = append(said, [2]int{done, total})
	}})
	if want := [][2]int{{0, 2}, {1, 2}, {2, 2}}; err != nil || report.Checkpoints != 2 || !slices.Equal(said, want) {
		t.Errorf("%d checkpoints with the progress %v, %v, want %v", report.Checkpoints, said, err, want)
	}
}
