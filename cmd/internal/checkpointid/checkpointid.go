// Package checkpointid reads the ID of a checkpoint as a user has typed it.
package checkpointid

import (
	"fmt"
	"strconv"
	"strings"

	"fermata/cmd/internal/app"
)

// ID is a parsed checkpoint ID.
type ID struct {
	Cluster string
	Epoch   uint64
}

// String returns the ID.
func (c ID) String() string { return fmt.Sprintf("%s@%d", c.Cluster, c.Epoch) }

// Parse parses a checkpoint ID of the form CLUSTER@EPOCH.
func Parse(id string) (ID, error) {
	cluster, epoch, found := strings.Cut(id, "@")
	n, ok := ParseEpoch(epoch)
	if !found || cluster == "" || cluster[0] == '-' || !ok {
		return ID{}, app.Usagef("checkpoint %q: want CLUSTER@EPOCH, such as demo@7", id)
	}
	return ID{cluster, n}, nil
}

// ParseEpoch parses an epoch: a positive decimal number without a sign or leading zeros.
func ParseEpoch(s string) (epoch uint64, ok bool) {
	n, err := strconv.ParseUint(s, 10, 64)
	return n, err == nil && n > 0 && strconv.FormatUint(n, 10) == s
}
