package catalog

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"fermata/imageio/durable"
	"fermata/imageio/manifest"
	"fermata/imageio/vfs"
)

// A bare tombstone stands in for one that has no room. It needs no new byte, and keeps the name of the outcome taken.
// Programs that do not know it see a damaged outcome: they neither restart from it nor count it, and their sweeps
// stop. The next sweep that has room completes it.

// stubBytes is the length to which a deletion cuts a manifest. No record is so short. No accident leaves this length
// either: an outcome is synced before it gets its name, and copies that fail end at the boundary of a block.
const stubBytes = 13

// abortedSuffix ends a second name of the file that stands in for the tombstone of an aborted round.
const abortedSuffix = ".aborted"

func (c *Catalog) abortedPath(e manifest.Round) string {
	return filepath.Join(c.clusterDir(e.Cluster), fmt.Sprintf("%0*d%s", epochDigits, e.Epoch, abortedSuffix))
}

// readBare returns what an outcome that cannot be decoded stands for, or OutcomeNone.
func (c *Catalog) readBare(e manifest.Round) (Outcome, error) {
	limit := 2 * manifest.MaxRecordLen() // also if it is sealed
	mark, markErr := vfs.ReadFile(c.files.FS, c.abortedPath(e), limit)
	marked := !errors.Is(markErr, fs.ErrNotExist)
	if marked && IsOutage(markErr) {
		return OutcomeNone, markErr
	}
	switch data, err := vfs.ReadFile(c.files.FS, c.outcomePath(e), limit); {
	case IsOutage(err):
		return OutcomeNone, err
	case err != nil:
	case markErr == nil && bytes.Equal(data, mark):
		return OutcomeAborted, nil
	case !marked && len(data) == stubBytes:
		return OutcomeDeleted, nil
	}
	return OutcomeNone, nil
}

// buryBare cuts a manifest down to a stub.
func (c *Catalog) buryBare(e manifest.Round) error {
	rec, err := c.ReadOutcome(e)
	if IsOutage(err) || rec.Outcome.isTombstone() {
		return err
	}
	if err := c.requireOwnFile(e, rec.Outcome == OutcomeCommitted); err != nil {
		return err
	}
	if err := c.removeIfThere(c.abortedPath(e)); err != nil { // of an abort that came too late
		return err
	}
	defer c.leftBare()
	cut := func() error { return c.files.FS.Truncate(c.outcomePath(e), stubBytes) }
	return c.replaceOutcome(e, cut, c.isBuried(e, stubBytes), pendingManifest)
}

// requireOwnFile refuses an outcome whose other names would lose their contents, too: those of a backup made of hard
// links, or that of another checkpoint. Aborted rounds that have borrowed a manifest do not need its contents.
func (c *Catalog) requireOwnFile(e manifest.Round, isManifest bool) error {
	info, err := c.files.FS.Stat(c.outcomePath(e))
	if err != nil || info.Links <= 1 {
		return err
	}
	borrowed := 0
	if isManifest {
		borrowed, err = c.borrowedNames(e, info)
	}
	if err == nil && info.Links != 1+borrowed {
		err = fmt.Errorf("%s has other hard links; remove them first", c.outcomePath(e))
	}
	return err
}

// borrowedNames counts the names that aborted rounds have given to the file of a manifest, which info describes.
func (c *Catalog) borrowedNames(e manifest.Round, info vfs.Info) (borrowed int, err error) {
	own, err := vfs.ReadFile(c.files.FS, c.outcomePath(e), info.Size)
	if err != nil {
		return 0, err
	}
	names, err := c.files.List(c.clusterDir(e.Cluster))
	if err != nil {
		return 0, err
	}
	for _, name := range names {
		epoch, isMark := strings.CutSuffix(name, abortedSuffix)
		if !isMark {
			continue
		}
		for _, name := range []string{name, epoch + outcomeSuffix} {
			path := filepath.Join(c.clusterDir(e.Cluster), name)
			other, err := c.files.FS.Stat(path)
			var data []byte
			if err == nil && path != c.outcomePath(e) && other.Size == info.Size && other.Links == info.Links {
				data, err = vfs.ReadFile(c.files.FS, path, info.Size)
			}
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return 0, err
			}
			if bytes.Equal(data, own) {
				borrowed++
			}
		}
	}
	return borrowed, nil
}

// abortBare gives an epoch without an outcome a bare tombstone. Like every outcome, that is linked (R1).
func (c *Catalog) abortBare(e manifest.Round) error {
	if err := c.files.Ensure(c.clusterDir(e.Cluster)); err != nil {
		return err
	}
	mark := c.abortedPath(e)
	f, err := c.files.FS.Create(mark)
	if err == nil {
		err = f.Close()
	} else if IsFull(err) { // no new file either, so borrow one
		if l, _ := c.list(e.Cluster); l != nil && len(l.epochs) > 0 {
			err = c.files.FS.Link(c.outcomePath(manifest.Round{Cluster: e.Cluster, Epoch: l.epochs[0]}), mark)
		}
	}
	if err == nil || errors.Is(err, fs.ErrExist) {
		err = c.files.FS.SyncName(mark)
	}
	if err != nil {
		return err
	}
	defer c.leftBare()
	linkErr := c.files.FS.Link(mark, c.outcomePath(e))
	rec, err := c.SettledOutcome(e)
	if err != nil || rec.Outcome == OutcomeNone {
		return fmt.Errorf("%w: %w", durable.ErrMaybeRecorded, errors.Join(linkErr, err))
	}
	if !rec.bare || rec.Outcome != OutcomeAborted {
		_ = c.files.FS.Remove(mark) // beside another outcome it says nothing
	}
	if rec.Outcome != OutcomeAborted {
		return &DecidedError{Cluster: e.Cluster, Epoch: e.Epoch, Outcome: rec.Outcome}
	}
	return nil
}

func (c *Catalog) leftBare() {
	select {
	case c.LeftBare <- struct{}{}:
	default:
	}
}

// CompleteTombstones replaces the bare tombstones that a look has read with whole ones. It reports false if there is
// still no room for that.
func (c *Catalog) CompleteTombstones(ctx context.Context, v *View) (complete bool, err error) {
	rounds := slices.SortedFunc(maps.Keys(v.outcomes), func(a, b manifest.Round) int {
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Epoch, b.Epoch))
	})
	for _, e := range rounds {
		if err := ctx.Err(); err != nil {
			return false, err
		}
		switch err := c.complete(e, v.outcomes[e]); {
		case IsFull(err), errors.Is(err, errOvertaken):
			return false, nil
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			return false, fmt.Errorf("complete the tombstone of %s: %w", e, err)
		}
	}
	return true, nil
}

func (c *Catalog) complete(e manifest.Round, seen Outcome) error {
	t := manifest.Tombstone{Cluster: e.Cluster, Epoch: e.Epoch, Verdict: manifest.Deleted}
	switch seen {
	case OutcomeAborted:
		if _, err := c.files.FS.Stat(c.abortedPath(e)); err != nil {
			return err
		}
		t.Verdict, t.Reason = manifest.Aborted, "there was no room to record the reason"
	case OutcomeDeleted:
		if info, err := c.files.FS.Stat(c.outcomePath(e)); err != nil || info.Size != stubBytes {
			return err
		}
	default:
		return nil
	}
	rec, err := c.ReadOutcome(e)
	if err != nil || rec.Outcome != seen {
		return err
	}
	if rec.bare {
		data, err := manifest.EncodeTombstone(t)
		if err == nil {
			err = c.rewriteOutcome(e, rec, data)
		}
		if err != nil {
			return err
		}
	}
	return c.removeIfThere(c.abortedPath(e))
}

func (c *Catalog) removeIfThere(path string) error {
	if err := c.files.FS.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
