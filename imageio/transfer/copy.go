// Package transfer copies checkpoints to other repositories, and exports them to files and
// imports them again.
package transfer

import (
	"context"
	"errors"
	"fmt"

	"fermata/imageio/baseimage"
	"fermata/imageio/damage"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/imageio/tree"
)

// CopyReport describes the result of copying one checkpoint.
type CopyReport struct {
	Present     bool   // the destination already had the checkpoint
	Replaced    bool   // it had the checkpoint, but that was damaged or deleted
	NewBytes    uint64 // size of the pages that the destination did not have
	StoredBytes uint64 // length of the new packs
}

// Copy copies a checkpoint to another repository, under the same cluster and epoch. It
// copies only objects that the destination does not have. It succeeds if the checkpoint has
// already been copied. An interrupted copy leaves only packs at the destination, which the
// next attempt reuses. If the destination has deleted the checkpoint, or knows that it is damaged,
// Copy stores all of it again.
//
// Copy reports to progress how many bytes of the images are done.
//
// On error: ErrOutcomeDecided if the destination has another outcome for the epoch.
func Copy(ctx context.Context, from, to *repository.Repository, cluster string, epoch uint64, progress func(done, total int64)) (CopyReport, error) {
	e := manifest.Round{Cluster: cluster, Epoch: epoch}
	return copyOne(ctx, from, destination{r: to}, e, progress)
}

// CopyVerified is like Copy. If the destination has the checkpoint, it reads all of it there to find damage.
func CopyVerified(ctx context.Context, from, to *repository.Repository, cluster string, epoch uint64,
	progress func(done, total int64),
) (CopyReport, error) {
	e := manifest.Round{Cluster: cluster, Epoch: epoch}
	return copyOne(ctx, from, destination{r: to, verify: true}, e, progress)
}

func copyOne(ctx context.Context, from *repository.Repository, to destination, e manifest.Round,
	progress func(done, total int64),
) (report CopyReport, err error) {
	m, err := from.Manifest(ctx, e.Cluster, e.Epoch)
	if err == nil {
		err = refuseImage(m)
	}
	if err == nil {
		report, err = copyAs(ctx, from, to, m, progress)
	}
	if err != nil {
		return report, fmt.Errorf("copy %s: %w", e, from.UnlessDeleted(e, err))
	}
	return report, nil
}

// refuseImage keeps a base image from being passed off as a checkpoint. With a later epoch, it would
// take the place of the destination's image.
func refuseImage(m *manifest.Manifest) error {
	if name, ok := manifest.ImageName(m.Cluster); ok {
		return damage.New("manifest", fmt.Errorf("it describes image %s, not a checkpoint", name))
	}
	return nil
}

// CopyImage is like Copy, for a base image.
//
// On error: baseimage.ErrExists if the destination has other content under that name.
func CopyImage(ctx context.Context, from, to *repository.Repository, name string,
	progress func(done, total int64),
) (_ CopyReport, err error) {
	img, err := baseimage.Find(ctx, from, name)
	if err != nil {
		return CopyReport{}, err
	}
	source := img.Manifest.Round()
	defer func() { err = from.UnlessDeleted(source, err) }()
	if there, err := baseimage.Find(ctx, to, name); err == nil && there.Ref == img.Ref {
		there.Manifest.Packs = img.Manifest.Packs // to read them if the image there is damaged
		return copyAs(ctx, from, destination{r: to}, there.Manifest, progress)
	}
	e, err := baseimage.NextRound(ctx, to, name)
	if err != nil {
		return CopyReport{}, fmt.Errorf("in the destination: %w", err)
	}
	img.Manifest.Epoch = e.Epoch // the name has its own history there
	return copyAs(ctx, from, destination{r: to}, img.Manifest, progress)
}

// copyAs copies the images of m, and commits them in the round that m names.
func copyAs(ctx context.Context, from *repository.Repository, to destination, m *manifest.Manifest,
	progress func(done, total int64),
) (CopyReport, error) {
	rd, err := tree.Open(ctx, from.Packs, m.Packs)
	if err != nil {
		return CopyReport{}, err
	}
	return to.receive(ctx, m, func(w *repository.Writer) error {
		var hasErr error
		err := rd.EachObjectOf(ctx, m, tree.Traversal{Want: func(_ object.Kind, id object.ID) bool {
			has, err := w.Has(ctx, id)
			hasErr = errors.Join(hasErr, err)
			return !has
		}, Take: func(kind object.Kind, id object.ID, data []byte) error {
			return w.PutObject(ctx, kind, id, data)
		}}, progress)
		return errors.Join(err, hasErr)
	})
}
