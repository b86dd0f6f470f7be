package catalog

import (
	"fmt"
	"slices"

	"fermata/imageio/manifest"
)

// listing is what the names in the directory of a cluster say. All epochs are in ascending order.
type listing struct {
	names   []string
	epochs  []uint64 // that have an outcome
	spent   []uint64 // those of epochs that summaries show to have a tombstone
	unread  []uint64 // the others, whose outcomes must be read
	last    uint64   // highest epoch that has ever had an outcome; 0: none
	damaged map[uint64]bool

	summaries []summary
	rollbacks []Rollback
	bases     []uint64
}

// list reads the directory of a cluster. It opens no file.
func (c *Catalog) list(cluster string) (*listing, error) {
	if err := manifest.ValidCluster(cluster); err != nil {
		return nil, err
	}
	names, err := c.files.List(c.clusterDir(cluster))
	if err != nil {
		return nil, fmt.Errorf("epochs of %s: %w", cluster, err)
	}
	l, replaced := &listing{names: names, damaged: map[uint64]bool{}}, map[uint64]bool{}
	for _, name := range names {
		if epoch, ok := parseOutcomeName(name); ok {
			l.epochs, l.last = append(l.epochs, epoch), max(l.last, epoch)
		} else if epoch, ok := parseDamageName(name); ok {
			l.damaged[epoch] = true
		} else if epoch, ok := parseReplacedName(name); ok {
			replaced[epoch] = true
		} else if s, ok := parseSummaryName(name); ok {
			l.summaries, l.last = append(l.summaries, s), max(l.last, s.high)
		} else if r, ok := parseRollbackName(name); ok {
			l.rollbacks = append(l.rollbacks, r)
		} else if epoch, ok := parseBaseName(name); ok {
			l.bases = append(l.bases, epoch)
		}
	}
	covered := make([]bool, len(l.epochs))
	for _, s := range l.summaries {
		from, hasLow := slices.BinarySearch(l.epochs, s.low)
		to, hasHigh := slices.BinarySearch(l.epochs, s.high)
		for i := from; hasLow && hasHigh && to-from+1 == s.count && i <= to; i++ {
			covered[i] = true
		}
	}
	for i, epoch := range l.epochs {
		if covered[i] && !replaced[epoch] {
			l.spent = append(l.spent, epoch)
		} else {
			l.unread = append(l.unread, epoch)
		}
	}
	return l, nil
}
