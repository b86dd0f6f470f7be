package catalog

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
)

// baseSuffix ends the name of the mark beside a checkpoint on which transient ones build.
const baseSuffix = ".base"

func baseName(epoch uint64) string { return fmt.Sprintf("%0*d%s", epochDigits, epoch, baseSuffix) }

func parseBaseName(name string) (epoch uint64, ok bool) {
	s, ok := strings.CutSuffix(name, baseSuffix)
	if !ok {
		return 0, false
	}
	return parseEpoch(s)
}

// Marks are the epochs of a cluster's checkpoints that have a file beside them, in ascending order.
type Marks struct {
	Bases   []uint64 // see MarkBases
	Damaged []uint64 // see KnownDamage
}

// Marks lists those of a cluster. It opens no file.
func (c *Catalog) Marks(cluster string) (Marks, error) {
	l, err := c.list(cluster)
	if err != nil {
		return Marks{}, err
	}
	return Marks{Bases: l.bases, Damaged: slices.Sorted(maps.Keys(l.damaged))}, nil
}

// MarkBases records that transient checkpoints build on these checkpoints of a cluster, and on no others. Retention
// rules need that, and they may be applied without a coordinator.
func (c *Catalog) MarkBases(cluster string, epochs []uint64) error {
	l, err := c.list(cluster)
	if err != nil || len(l.bases)+len(epochs) == 0 {
		return err
	}
	dir := c.clusterDir(cluster)
	for _, epoch := range epochs {
		if slices.Contains(l.bases, epoch) {
			continue
		}
		if err := c.touch(filepath.Join(dir, baseName(epoch))); err != nil {
			return fmt.Errorf("mark the base of transient checkpoints: %w", err)
		}
	}
	for _, epoch := range l.bases {
		if slices.Contains(epochs, epoch) {
			continue
		}
		if err := c.files.FS.Remove(filepath.Join(dir, baseName(epoch))); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("release the base of transient checkpoints: %w", err)
		}
	}
	return c.files.FS.SyncDir(dir)
}
