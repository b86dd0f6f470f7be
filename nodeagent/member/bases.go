package member

import (
	"context"
	"errors"
	"time"

	"fermata/internal/provenance"
	"fermata/nodeagent/hostfile"
	"fermata/protocol/api"
)

// recheckBudget bounds how long the preparation of a round may read base images. That is enough for
// about 10 GB.
const recheckBudget = 10 * time.Second

// recheckBases returns an error if a guest's base images have changed since the guest was created.
// It only reads files that were replaced or written to since they were last read. If that takes
// longer than recheckBudget, or the images have never been identified, persist makes the check
// instead.
func (s *session) recheckBases(ctx context.Context, g *guestCut) error {
	if !g.Bases.Known() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, recheckBudget)
	defer cancel()
	if _, err := s.basesOf(ctx, g); !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return nil
}

// basesOf returns the base images of a guest, unless they have changed or gone. QEMU may still have one open that has
// gone, but a checkpoint that cannot be restarted must not pass for one that can.
func (s *session) basesOf(ctx context.Context, g *guestCut) ([]*api.BaseFile, error) {
	files, err := s.node.Images.Below(hostfile.As(ctx, g.Spec.User), g.Cluster, g.Spec.Name, g.Spec.Disks, &g.Bases)
	return files, provenance.Of(g.Spec).Explain(err, g.Cluster)
}
