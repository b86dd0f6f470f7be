package archive

import (
	"context"
	"errors"

	"fermata/imageio/catalog"
	"fermata/imageio/repository"
	"fermata/protocol/fault"
)

// Installation is the installation that a coordinator belongs to. Two installations must not
// share a repository, because their clusters of the same name would get mixed up.
type Installation struct {
	ID   string // the same for all of its coordinators
	Name string // for people
}

// Own makes this installation the owner of a repository that has none, and refuses the
// repository of another. It must succeed before a checkpoint is written.
func (a *Archive) Own(ctx context.Context) error {
	ctx, cancel := a.glance(ctx)
	defer cancel()
	err := a.storage(ctx).Own(ctx, a.installation.ID, a.installation.Name)
	var other *repository.OwnedError
	if errors.As(err, &other) {
		return a.refuse(other.Owner)
	}
	return err
}

// CheckOwner refuses the repository of another installation. It must succeed before a
// checkpoint is restored or deleted. Unlike Own it writes nothing, so it also works on a full
// or read-only file system.
func (a *Archive) CheckOwner(ctx context.Context) error {
	ctx, cancel := a.glance(ctx)
	defer cancel()
	owner, err := a.storage(ctx).Owner(ctx)
	switch {
	case errors.Is(err, repository.ErrNotFound):
		return nil
	case err == nil && owner.Installation != a.installation.ID:
		return a.refuse(owner)
	}
	return err
}

func (a *Archive) refuse(owner catalog.Owner) error {
	return fault.New(fault.Mismatch, "repository %s belongs to installation %s; this one is %.16s; give each installation a repository of its own, or, once the other no longer uses it, release it with fermata repo release --repository %s",
		a.dir, owner, a.installation.ID, a.dir)
}
