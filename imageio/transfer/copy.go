// Package transfer copies checkpoints to other repositories, and exports them to files and
// imports them again.
package transfer

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"fermata/imageio/baseimage"
	"fermata/imageio/catalog"
	"fermata/imageio/damage"
	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/imageio/tree"
)

// CopyReport describes the result of copying one checkpoint.
type CopyReport struct {
	Present     bool   // the destination already had the checkpoint
	NewBytes    uint64 // size of the pages that the destination did not have
	StoredBytes uint64 // length of the new packs
}

// Copy copies a checkpoint to another repository, under the same cluster and epoch. It
// copies only objects that the destination does not have. It succeeds if the checkpoint has
// already been copied. An interrupted copy leaves only packs at the destination, which the
// next attempt reuses.
//
// Copy reports to progress how many bytes of the images are done.
//
// On error: ErrOutcomeDecided if the destination has another outcome for the epoch.
func Copy(ctx context.Context, from, to *repository.Repository, cluster string, epoch uint64, progress func(done, total int64)) (CopyReport, error) {
	e := manifest.Round{Cluster: cluster, Epoch: epoch}
	report, err := copyOne(ctx, from, to, e, progress)
	if err != nil {
		return report, fmt.Errorf("copy %s: %w", e, err)
	}
	return report, nil
}

func copyOne(ctx context.Context, from, to *repository.Repository, e manifest.Round, progress func(done, total int64)) (CopyReport, error) {
	m, err := from.Manifest(ctx, e.Cluster, e.Epoch)
	if err == nil {
		err = refuseImage(m)
	}
	if err != nil {
		return CopyReport{}, err
	}
	return copyAs(ctx, from, to, m, progress)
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
func CopyImage(ctx context.Context, from, to *repository.Repository, name string, progress func(done, total int64)) (CopyReport, error) {
	img, err := baseimage.Find(ctx, from, name)
	if err != nil {
		return CopyReport{}, err
	}
	if there, err := baseimage.Find(ctx, to, name); err == nil && there.Ref == img.Ref {
		return CopyReport{Present: true}, nil
	}
	e, err := baseimage.NextRound(ctx, to, name)
	if err != nil {
		return CopyReport{}, fmt.Errorf("in the destination: %w", err)
	}
	img.Manifest.Epoch = e.Epoch // the name has its own history there
	return copyAs(ctx, from, to, img.Manifest, progress)
}

// copyAs copies the images of m, and commits them in the round that m names.
func copyAs(ctx context.Context, from, to *repository.Repository, m *manifest.Manifest, progress func(done, total int64)) (CopyReport, error) {
	rd, err := tree.Open(ctx, from.Packs, m.Packs)
	if err != nil {
		return CopyReport{}, err
	}
	return receive(ctx, to, m, func(w *repository.Writer) error {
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

// receive creates a checkpoint from the objects that fill puts into a Writer. It commits the
// checkpoint only if that is complete.
func receive(ctx context.Context, r *repository.Repository, m *manifest.Manifest, fill func(*repository.Writer) error) (report CopyReport, err error) {
	e := m.Round()
	rec, err := r.SettledOutcome(e)
	if err != nil {
		return report, err
	}
	if rec.Outcome != catalog.OutcomeNone {
		same, err := sameCheckpoint(rec, m)
		if err == nil && !same {
			err = &catalog.DecidedError{Cluster: e.Cluster, Epoch: e.Epoch, Outcome: rec.Outcome}
		}
		return CopyReport{Present: true}, err
	}
	w, err := r.NewCopier(ctx, e)
	if err != nil {
		return report, err
	}
	if err := fill(w); err != nil {
		_ = w.Abort() // the first error is the cause
		return report, err
	}
	res, err := w.Finish(ctx)
	if err != nil {
		return report, err
	}
	rd, err := tree.Open(ctx, r.Packs, res.Packs)
	if err == nil {
		err = rd.Complete(ctx, m)
	}
	if err != nil {
		return report, err
	}
	here := *m
	here.Packs = res.Packs
	if err := r.Commit(ctx, &here); err != nil {
		return report, err
	}
	return CopyReport{NewBytes: res.NewUniqueBytes, StoredBytes: res.StoredBytes}, nil
}

// sameCheckpoint reports whether a record is the manifest m, except for the packs that hold
// the objects.
func sameCheckpoint(rec catalog.Record, m *manifest.Manifest) (bool, error) {
	if rec.Outcome != catalog.OutcomeCommitted {
		return false, nil
	}
	there := *rec.Manifest
	there.Packs = m.Packs
	a, err := manifest.Encode(&there)
	if err != nil {
		return false, err
	}
	b, err := manifest.Encode(m)
	return bytes.Equal(a, b), err
}
