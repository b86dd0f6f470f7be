package catalog

import (
	"bytes"
	"context"
	"fmt"

	"fermata/imageio/manifest"
)

// CommitChecking is like Commit, but checks only some of the packs. The caller knows that the writers of the round have
// protected all others, and have seen them on a file system that caches no names; see FORMAT.md, "Durability".
func (c *Catalog) CommitChecking(ctx context.Context, m *manifest.Manifest, packs []string) error {
	data, err := manifest.Encode(m)
	if err != nil {
		return fmt.Errorf("commit: %w", err)
	}
	e := m.Round()
	same := func(rec Record) bool { return bytes.Equal(rec.raw, data) }
	check := func() error { return c.packs.Require(ctx, packs) }
	if err := c.decide(ctx, e, data, same, check); err != nil {
		return fmt.Errorf("commit %s: %w", e, err)
	}
	return nil
}
