package member

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"fermata/internal/provenance"
	"fermata/nodeagent/hostfile"
	"fermata/protocol/api"
	"fermata/protocol/text"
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

// lastSearch bounds the search for a base image that has moved, in a round that can do without it.
const lastSearch = 3 * time.Second

// basesOf returns the base images of a guest, unless they have changed or cannot be found. A checkpoint that cannot be
// restarted must not pass for one that can. So only the last chance to save the guest does without them, and its report
// says what a restart needs.
func (s *session) basesOf(ctx context.Context, g *guestCut) ([]*api.BaseFile, error) {
	holder := hostfile.Holder{Cluster: g.Cluster, Spec: g.Spec, Bases: &g.Bases}
	if slices.Contains(s.guests, g) {
		holder.PID = g.Machine.PID()
	}
	if s.options.LastChance {
		holder.Search = lastSearch
	}
	found, err := s.node.Images.Locate(ctx, holder)
	err = provenance.Of(g.Spec).Explain(cmp.Or(err, found.Lack), g.Cluster)
	if g.report.RestartNeeds = ""; found.Lack != nil && s.options.LastChance {
		g.report.RestartNeeds = strings.Join(found.Needs, ", and ") + "; " + text.OneLine(err)
		return found.Files, nil
	}
	return found.Files, err
}
