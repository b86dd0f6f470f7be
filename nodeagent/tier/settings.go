// Package tier keeps transient checkpoints on a node: those of its own guests, and copies for other nodes. It sends
// them to partners, fetches them for restarts, and drains them to the repository. protocol/TIERS.md has the rules.
package tier

import (
	"errors"
	"fmt"
	"path/filepath"
)

// MinBytes is the size of the smallest tier. The devices of one guest take a few MiB.
const MinBytes = 16 << 20

// Settings are a site's choices for the tier of a node. With the zero value, the node has none.
type Settings struct {
	Dir   string // on tmpfs, DAX or a local disk; nothing else may use it
	Bytes int64  // for the node's own parts and for the copies of others together
	Group string // nodes with the same group may fail together. Default: the node's name
}

// Validate reports all problems at once.
func (s Settings) Validate() error {
	if s == (Settings{}) {
		return nil
	}
	var errs []error
	if s.Dir == "" {
		errs = append(errs, errors.New("tier.dir: missing"))
	} else if !filepath.IsAbs(s.Dir) {
		errs = append(errs, fmt.Errorf("tier.dir: %q is not absolute", s.Dir))
	}
	if s.Bytes < MinBytes {
		errs = append(errs, fmt.Errorf("tier.size_mib: must be at least %d", MinBytes>>20))
	}
	return errors.Join(errs...)
}
