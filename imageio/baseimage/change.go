package baseimage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"fermata/imageio/catalog"
	"fermata/imageio/manifest"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
)

// AddOptions modify Add. All fields are optional.
type AddOptions struct {
	Origin Origin
	// Progress is called with the number of bytes that are done, zeros included.
	Progress func(doneBytes int64)
	// Check is called when the source has been read. If it fails, so does Add.
	Check func() error
}

// NextRound returns the round in which an image can be added under a name. Everybody who adds that
// name at the same time gets the same round, so only one of them can commit.
//
// On error: ErrName, ErrExists.
func NextRound(ctx context.Context, r *repository.Repository, name string) (manifest.Round, error) {
	last, err := lastRound(ctx, r, name)
	if err != nil {
		return manifest.Round{}, err
	}
	rec, err := r.SettledOutcome(last) // a crash must not bring a removed image back
	if rec.Outcome == catalog.OutcomeCommitted {
		err = ErrExists
	}
	return after(last), err
}

// Add stores a disk as a base image. It never replaces an image.
//
// On error: ErrName, ErrExists, or another error that leaves the image unfinished. The next Add then
// reuses the data that was stored, and Remove frees it.
func Add(ctx context.Context, r *repository.Repository, name string, disk repository.Source, opt AddOptions) (*Image, error) {
	e, err := NextRound(ctx, r, name)
	if err != nil {
		return nil, err
	}
	m, err := store(ctx, r, e, disk, opt)
	if err == nil {
		err = r.Commit(ctx, m)
	}
	if err == nil {
		return findAt(ctx, r, e)
	}
	// Once somebody else has decided the round, sweeps remove our files, and any step may fail.
	switch rec, _ := r.ReadOutcome(e); {
	case rec.Outcome == catalog.OutcomeNone, errors.Is(err, repository.ErrMaybeRecorded):
		return nil, err
	case rec.Outcome == catalog.OutcomeCommitted:
		return nil, ErrExists
	default:
		return nil, fmt.Errorf("somebody removed it meanwhile: %w", repository.ErrNotFound)
	}
}

// store makes the data of an image durable, and returns its manifest.
func store(ctx context.Context, r *repository.Repository, e manifest.Round, disk repository.Source, opt AddOptions) (*manifest.Manifest, error) {
	opt.Origin.Path = strings.ToValidUTF8(opt.Origin.Path, "?")
	origin, err := json.Marshal(opt.Origin)
	if err != nil {
		return nil, err
	}
	w, err := r.NewCopier(ctx, e)
	if err != nil {
		return nil, err
	}
	img, err := w.PutImage(ctx, disk, repository.PutOptions{Progress: opt.Progress})
	if err == nil && opt.Check != nil {
		err = opt.Check()
	}
	if err != nil {
		return nil, errors.Join(err, w.Abort())
	}
	res, err := w.Finish(ctx)
	if err != nil {
		return nil, err
	}
	name, _ := manifest.ImageName(e.Cluster)
	size := uint64(img.Ref.Size)
	return &manifest.Manifest{
		Cluster: e.Cluster, Epoch: e.Epoch, CreatedUnixNS: time.Now().UnixNano(), Packs: res.Packs, Report: origin,
		Guests: []manifest.Guest{{Name: name, Objects: []manifest.Object{{Kind: manifest.KindDiskBase, Name: name, ID: img.Ref.ID, SizeBytes: size}}}},
		Stats:  manifest.Stats{RawBytes: size, NonZeroBytes: uint64(img.Stats.NonZeroBytes), NewBytes: res.NewUniqueBytes, StoredBytes: res.StoredBytes},
	}, nil
}

// Remove removes an image, also an unfinished or a damaged one, and frees the packs that nothing
// else needs. Checkpoints that contain the image stay complete.
//
// On error: ErrName, repository.ErrNotFound. After any other error the image may be removed already,
// although its space is not free yet.
func Remove(ctx context.Context, r *repository.Repository, name string) (freedBytes uint64, err error) {
	last, err := lastRound(ctx, r, name)
	if err != nil {
		return 0, err
	}
	switch _, err := findAt(ctx, r, last); {
	case err == nil, errors.Is(err, repository.ErrCorrupt):
		return prune.Delete(ctx, r, last.Cluster, last.Epoch)
	case !errors.Is(err, ErrUnfinished):
		return 0, err
	}
	if err := r.GiveUp(ctx, after(last), "the image was removed"); err != nil {
		return 0, err
	}
	report, err := prune.Sweep(ctx, r)
	return report.FreedBytes, err
}
