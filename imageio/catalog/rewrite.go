package catalog

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"fermata/imageio/durable"
	"fermata/imageio/manifest"
	"fermata/imageio/sentinel"
	"fermata/imageio/vfs"
)

// A rewrite gives an outcome a new file with the same meaning. A replacement changes the meaning, and no rewrite may
// undo that. They share no lock, so they do their steps in opposite order:
//
//	rewrite                                   replacement
//	gives its file the pending name           changes the outcome
//	checks that the outcome is unchanged      removes the pending name
//	renames its file over the outcome         checks the outcome, and begins again if the old one is back
//
// A rewrite whose check has missed the change had its pending name before. So the replacement removes that name, or
// its check comes after the rename.

// errOvertaken says that another process has changed an outcome, or removed the file that was to take its place.
var errOvertaken = sentinel.New("busy", "another process has changed it meanwhile")

// The tokens in the pending names, which sweeps remove like any temporary name. They differ, so that the rewrite of a
// tombstone cannot rename the file of a late rewrite of the manifest.
const (
	pendingManifest  = "0000000000000000"
	pendingTombstone = "0000000000000001"
)

func (c *Catalog) tempPath(e manifest.Round, token string) string {
	name := fmt.Sprintf(".%0*d.%s%s", epochDigits, e.Epoch, token, durable.TempSuffix)
	return filepath.Join(c.clusterDir(e.Cluster), name)
}

// rewriteOutcome durably stores record in the place of an outcome that was read as old.
//
// On error: errOvertaken, or the error of the file system. The outcome has its meaning.
func (c *Catalog) rewriteOutcome(e manifest.Round, old Record, record []byte) error {
	data, err := c.files.Seal(outcomeContext(e), record)
	if err != nil {
		return err
	}
	token, err := c.files.Names.Token()
	if err != nil {
		return err
	}
	temp, pending := c.tempPath(e, token), c.tempPath(e, pendingManifest)
	if old.Outcome.isTombstone() {
		pending = c.tempPath(e, pendingTombstone)
	}
	if err := vfs.WriteFile(c.files.FS, temp, data); err != nil {
		return err
	}
	if err := c.files.FS.Rename(temp, pending); err != nil { // so the pending file is always complete
		return errors.Join(overtaken(err), c.removeIfThere(temp))
	}
	now, err := c.ReadOutcome(e)
	if err == nil && (now.Outcome != old.Outcome || !bytes.Equal(now.raw, old.raw)) {
		err = errOvertaken
	}
	if err == nil {
		err = overtaken(c.files.FS.Rename(pending, c.outcomePath(e)))
	}
	if err != nil {
		return errors.Join(err, c.removeIfThere(pending))
	}
	return c.files.FS.SyncName(c.outcomePath(e))
}

// overtaken interprets the error of a rename.
func overtaken(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return errOvertaken
	}
	return err
}

// replaceOutcome calls change, which durably gives an outcome another meaning, until holds finds that no rewrite has
// undone it. rivals are the tokens of the rewrites that could.
func (c *Catalog) replaceOutcome(
	e manifest.Round, change func() error, holds func() (bool, error), rivals ...string,
) error {
	for range writeAttempts {
		if err := change(); err != nil {
			return err
		}
		for _, token := range rivals {
			err := c.files.Unguarded().Remove(c.tempPath(e, token)) // holds finds the repository afterwards
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
		if ok, err := holds(); ok || err != nil {
			return err
		}
	}
	return fmt.Errorf("%s: %w", outcomeContext(e), errOvertaken)
}

// isBuried returns a check for replaceOutcome. It costs one call if the tombstone is the one of this size.
func (c *Catalog) isBuried(e manifest.Round, size int) func() (bool, error) {
	return func() (bool, error) {
		if info, err := c.files.FS.Stat(c.outcomePath(e)); err != nil || info.Size == int64(size) {
			return true, err
		}
		rec, err := c.ReadOutcome(e)
		return rec.Outcome.isTombstone(), err
	}
}
