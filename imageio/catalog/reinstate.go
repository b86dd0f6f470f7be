package catalog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"fermata/imageio/damage"
	"fermata/imageio/manifest"
)

// Reinstate puts a manifest in the place of the outcome of a round that was committed: of a damaged checkpoint, or
// of a deleted one. It decides nothing, because the round stays committed.
//
// Preconditions: all packs of m were written for the round of another manifest, which sorts before that of m and is
// deleted only afterwards. FORMAT.md explains under "Copies and exports" why no sweep removes them then.
//
// On error: ErrNotFound if the round has no outcome, ErrOutcomeDecided if it was aborted.
func (c *Catalog) Reinstate(ctx context.Context, m *manifest.Manifest) error {
	e := m.Round()
	switch rec, err := c.SettledOutcome(e); {
	case errors.Is(err, damage.ErrCorrupt):
	case err != nil:
		return err
	case rec.Outcome == OutcomeNone:
		return fmt.Errorf("outcome of %s: %w", e, ErrNotFound)
	case rec.Outcome == OutcomeAborted:
		return &DecidedError{Cluster: e.Cluster, Epoch: e.Epoch, Outcome: rec.Outcome}
	}
	record, err := manifest.Encode(m)
	if err != nil {
		return err
	}
	data, err := c.files.Seal(outcomeContext(e), record)
	if err == nil {
		err = c.packs.Require(ctx, m.Packs)
	}
	if err == nil {
		err = c.markReplaced(e)
	}
	if err == nil {
		err = c.replaceOutcome(e, func() error { return c.writeBeside(e, c.outcomePath(e), data) }, func() (bool, error) {
			rec, err := c.ReadOutcome(e)
			return bytes.Equal(rec.raw, record), err
		}, pendingManifest, pendingTombstone)
	}
	if err != nil {
		return err
	}
	return c.RecordDamage(ctx, e, nil, true)
}

// ExpectCopy must be called before a copy commits a round without an outcome. The round may have had a tombstone
// that somebody has removed, such as a purge of old files, and a summary would then hide the manifest.
func (c *Catalog) ExpectCopy(e manifest.Round) error {
	l, err := c.list(e.Cluster)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(l.summaries, func(s summary) bool { return s.low <= e.Epoch && e.Epoch <= s.high }) {
		return nil
	}
	return c.markReplaced(e)
}

// markReplaced exempts an epoch from all summaries, also from one that is being written.
func (c *Catalog) markReplaced(e manifest.Round) error {
	dir := c.clusterDir(e.Cluster)
	if err := c.touch(filepath.Join(dir, fmt.Sprintf("%0*d%s", epochDigits, e.Epoch, replacedSuffix))); err != nil {
		return err
	}
	return c.files.FS.SyncDir(dir)
}

// writeAttempts limits how often writeBeside writes a file.
const writeAttempts = 3

// writeBeside durably writes or replaces a file of a round that has an outcome. It tries again if a sweep has removed
// the temporary file.
func (c *Catalog) writeBeside(e manifest.Round, path string, data []byte) (err error) {
	for range writeAttempts {
		var token string
		if token, err = c.files.Names.Token(); err != nil {
			return err
		}
		if err = c.files.Write(c.tempPath(e, token), path, data); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return err
}
