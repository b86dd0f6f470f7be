package catalog

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"fermata/imageio/manifest"
	"fermata/imageio/vfs"
)

// summary is the name of an empty file. It says that a cluster had count outcomes from epoch low to epoch
// high, and that all were tombstones. It is removed before any of them. So while a listing shows that number,
// nobody has to open them, whichever program has written to the repository since.
type summary struct {
	low, high uint64
	count     int
}

// summariseFrom is how many tombstones are worth a summary.
const summariseFrom = 64

func (s summary) name() string {
	return fmt.Sprintf("%s.%d%s", formatRange(s.low, s.high), s.count, summarySuffix)
}

func parseSummaryName(name string) (s summary, ok bool) {
	rest, ok := strings.CutSuffix(name, summarySuffix)
	if !ok {
		return s, false
	}
	epochs, count, _ := strings.Cut(rest, ".")
	s.low, s.high, ok = parseRange(epochs)
	s.count, _ = strconv.Atoi(count) // the comparison below refuses what is no number
	return s, ok && s.name() == name
}

// summarise gives each series of tombstones of a cluster one summary. If it fails or is killed, some
// tombstones are still opened, and nothing else changes.
func (c *Catalog) summarise(cluster string) error {
	l, err := c.list(cluster)
	if err != nil {
		return err
	}
	var wanted []summary
	inSeries := false
	for _, epoch := range l.epochs {
		_, tombstone := slices.BinarySearch(l.spent, epoch)
		if !tombstone {
			rec, _ := c.ReadOutcome(manifest.Round{Cluster: cluster, Epoch: epoch}) // what cannot be read is none
			tombstone = rec.Outcome.isTombstone() && !rec.bare                      // sweeps must find those
		}
		if tombstone && !inSeries {
			wanted = append(wanted, summary{low: epoch})
		}
		if inSeries = tombstone; inSeries {
			s := &wanted[len(wanted)-1]
			s.high, s.count = epoch, s.count+1
		}
	}
	dir := c.clusterDir(cluster)
	if err := c.files.FS.SyncDir(dir); err != nil { // a crash must not bring back a manifest that a summary hides
		return err
	}
	for _, s := range wanted {
		if slices.Contains(l.summaries, s) {
			continue
		}
		if err := c.touch(filepath.Join(dir, s.name())); err != nil {
			return err
		}
	}
	for _, s := range l.summaries {
		if slices.Contains(wanted, s) {
			continue
		}
		if err := c.files.FS.Remove(filepath.Join(dir, s.name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return c.files.FS.SyncDir(dir)
}

// touch creates an empty file unless it exists. It does not make the name durable.
func (c *Catalog) touch(path string) error {
	if err := vfs.WriteFile(c.files.FS, path, nil); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}
