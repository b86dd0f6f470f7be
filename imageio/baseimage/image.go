// Package baseimage keeps base images of disks in a repository, each under a name.
//
// A base image is stored like the checkpoint of a cluster with one guest and one disk, under a name
// that no real cluster can have. So sweeps, compactions, verifications, repairs and encryption
// treat it like any checkpoint. The outcome of the last epoch says whether the image exists.
package baseimage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"fermata/imageio/catalog"
	"fermata/imageio/damage"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/imageio/sentinel"
)

// Errors that callers can tell apart, besides those of package repository.
var (
	// ErrName says that no image can have a name.
	ErrName = sentinel.New("invalid", "want 1 to 62 characters from a-z, 0-9 and -, with a letter or digit at both ends")
	// ErrExists says that another image has the name.
	ErrExists = sentinel.New("exists", "the name is taken")
	// ErrUnfinished says that an image is being added, or that adding it was interrupted.
	ErrUnfinished = sentinel.New("not-found", "it has not been added completely")
)

// Image is a base image in a repository.
type Image struct {
	Name     string
	Ref      repository.Ref // the disk as a guest sees it
	Origin   Origin
	Manifest *manifest.Manifest
	Damage   *catalog.KnownDamage // what verifications have found; nil if nothing
}

// Origin describes the file from which an image was added. Nothing depends on it.
type Origin struct {
	Path   string `json:"path"`
	Format string `json:"format"`
}

// Intact returns ErrCorrupt if a verification has found that the image is damaged.
func (img *Image) Intact() error {
	if img.Damage == nil {
		return nil
	}
	first := img.Damage.Damage[0]
	return damage.New("image "+img.Name, fmt.Errorf("%s: %s", first.Object, first.Reason))
}

// lastRound returns the last round of a name that has an outcome. Its epoch is 0 if none has.
func lastRound(ctx context.Context, r *repository.Repository, name string) (manifest.Round, error) {
	cluster := manifest.ImageCluster(name)
	if name == "" || name[0] == '-' || name[len(name)-1] == '-' || manifest.ValidCluster(cluster) != nil {
		return manifest.Round{}, fmt.Errorf("invalid name: %w", ErrName)
	}
	epoch, err := r.LastEpoch(ctx, cluster)
	return manifest.Round{Cluster: cluster, Epoch: epoch}, err
}

func after(e manifest.Round) manifest.Round {
	return manifest.Round{Cluster: e.Cluster, Epoch: e.Epoch + 1}
}

// Find returns the image with a name. Its errors do not repeat the name.
//
// On error: ErrName, ErrUnfinished, or ErrNotFound or ErrCorrupt of package repository.
func Find(ctx context.Context, r *repository.Repository, name string) (*Image, error) {
	last, err := lastRound(ctx, r, name)
	if err != nil {
		return nil, err
	}
	return findAt(ctx, r, last)
}

func findAt(ctx context.Context, r *repository.Repository, last manifest.Round) (*Image, error) {
	rec, err := r.ReadOutcome(last)
	if err != nil {
		return nil, err
	}
	if rec.Outcome != catalog.OutcomeCommitted {
		switch begun, err := r.HasClaim(after(last)); {
		case err != nil:
			return nil, err
		case begun:
			return nil, ErrUnfinished
		}
		return nil, repository.ErrNotFound
	}
	m := rec.Manifest
	img := &Image{Manifest: m}
	img.Name, _ = manifest.ImageName(m.Cluster)
	if len(m.Guests) != 1 || len(m.Guests[0].Objects) != 1 || m.Guests[0].Objects[0].Kind != manifest.KindDiskBase ||
		json.Unmarshal(m.Report, &img.Origin) != nil {
		return nil, damage.New("manifest", errors.New("it does not describe a base image"))
	}
	img.Ref = m.Guests[0].Objects[0].Ref()
	if img.Damage, err = r.KnownDamage(ctx, m.Cluster, m.Epoch); err != nil {
		return nil, err
	}
	return img, nil
}

// Entry is one line of the list of images.
type Entry struct {
	Name  string
	Image *Image // nil if Err is set
	Err   error  // ErrUnfinished, or why the manifest cannot be decoded
}

// List returns all images, sorted by name.
func List(ctx context.Context, r *repository.Repository) ([]Entry, error) {
	names, err := r.ImageNames()
	if err != nil {
		return nil, err
	}
	var entries []Entry
	for _, name := range names {
		switch img, err := Find(ctx, r, name); {
		case errors.Is(err, repository.ErrNotFound), errors.Is(err, ErrName):
		case err == nil, errors.Is(err, ErrUnfinished), errors.Is(err, repository.ErrCorrupt), errors.Is(err, repository.ErrNewerFormat):
			entries = append(entries, Entry{name, img, err})
		default:
			return nil, fmt.Errorf("image %s: %w", name, err)
		}
	}
	return entries, nil
}

// Users returns the checkpoints that contain a base image. It leaves out those whose manifests
// cannot be read.
func Users(ctx context.Context, r *repository.Repository, ref repository.Ref) (users []manifest.Round, err error) {
	clusters, err := r.Clusters(ctx)
	if err != nil {
		return nil, err
	}
	for _, cluster := range clusters {
		entries, err := r.Checkpoints(ctx, cluster)
		if err != nil {
			return nil, err
		}
		for _, e := range entries {
			if e.Err == nil && contains(e.Manifest, ref) {
				users = append(users, e.Manifest.Round())
			}
		}
	}
	return users, nil
}

func contains(m *manifest.Manifest, ref repository.Ref) bool {
	for _, g := range m.Guests {
		for _, o := range g.Objects {
			if o.Kind == manifest.KindDiskBase && o.Ref() == ref {
				return true
			}
		}
	}
	return false
}
