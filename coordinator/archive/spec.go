package archive

import (
	"context"
	"errors"
	"fmt"

	"fermata/imageio/repository"
)

// NewestSpec returns the specification in the newest checkpoint of a cluster whose manifest is intact, or nil if there
// is none. It does not wait long for the repository.
func (a *Archive) NewestSpec(ctx context.Context, cluster string) ([]byte, error) {
	ctx, cancel := a.glance(ctx)
	defer cancel()
	epochs, err := a.Epochs(ctx, cluster)
	if err != nil {
		return nil, err
	}
	for _, epoch := range epochs {
		m, err := a.storage(ctx).Manifest(ctx, cluster, epoch)
		if err == nil {
			return m.Spec, nil
		}
		if !errors.Is(err, repository.ErrNotFound) && !errors.Is(err, repository.ErrCorrupt) {
			return nil, fmt.Errorf("read the specification in a checkpoint: %w", err)
		}
	}
	return nil, nil
}
