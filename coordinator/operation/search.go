package operation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fermata/coordinator/history"
	"fermata/coordinator/incarnate"
	"fermata/coordinator/recovery"
	"fermata/coordinator/store"
	"fermata/coordinator/tiers"
	"fermata/imageio/manifest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/tier"
)

// search finds the checkpoint for a restart: the one that the operator has named, or the newest intact one.
type search struct {
	up        *incarnate.Raise
	cluster   string // whose checkpoints are considered
	named     uint64 // epoch of the requested checkpoint; 0: the newest intact one
	newest    uint64 // newest epoch to consider if named is 0; 0: no limit
	oldest    uint64 // likewise
	ofThisRun bool   // as in an automatic recovery, only checkpoints that the cluster continues are considered
	doomed    uint64 // this checkpoint and later ones are used only if there is no other; 0: none

	record    store.Cluster              // as list has found it; zero for a branch
	transient map[uint64]tier.Checkpoint // the candidates that are not in the repository

	left     []uint64         // epochs still to try, in order
	again    uint64           // the transient checkpoint that has had its second try
	suspects []manifest.Round // all that were found damaged
	skipped  []string         // newer checkpoints found damaged, each with the reason
	damage   error            // error of the last of them
}

// list finds the candidates.
func (s *search) list(ctx context.Context) (err error) {
	if s.cluster == s.up.Into {
		if s.record, err = s.up.Store.Outline(ctx, s.cluster); err != nil && !errors.Is(err, store.ErrNotFound) {
			return err
		}
	}
	var all []uint64
	if s.named == 0 || len(s.record.Tier.All()) > 0 {
		if all, err = s.up.Archive.Epochs(ctx, s.cluster); err != nil {
			return err
		}
		all = s.addTransient(s.record, all)
	}
	if s.named != 0 {
		s.left = []uint64{s.named}
		return nil
	}
	s.left = slices.DeleteFunc(all, func(e uint64) bool { return s.newest != 0 && e > s.newest || e < s.oldest })
	if len(s.left) == 0 {
		return fault.New(fault.NotFound, "cluster %s has %w", s.cluster, recovery.ErrNoCheckpoint)
	}
	if !s.up.Automatic && !s.ofThisRun && s.oldest == 0 { // only a person may return to a state that was left
		return nil
	}
	s.left = slices.DeleteFunc(s.left, func(epoch uint64) bool { return !s.record.Continues(epoch) })
	if len(s.left) == 0 {
		return fault.New(fault.NotFound, "cluster %s has %w of its present run", s.cluster, recovery.ErrNoCheckpoint)
	}
	s.passOver()
	return nil
}

// next calls try with the remaining candidates, until it succeeds or fails for another reason than damage.
func (s *search) next(ctx context.Context, try func(manifest.Round) error) error {
	for len(s.left) > 0 {
		from := manifest.Round{Cluster: s.cluster, Epoch: s.left[0]}
		s.left = s.left[1:]
		err := try(from)
		if err == nil {
			return nil
		}
		// The nodes check a checkpoint before the restart holds it, so a prune may have taken it meanwhile.
		if gone := s.up.Archive.UnlessDeleted(ctx, from, err); fault.ClassOf(gone) != fault.ClassOf(err) {
			if len(s.left) == 0 {
				return s.withSkipped(gone)
			}
		} else if !s.skip(ctx, from, err) {
			return s.withSkipped(err)
		}
	}
	return s.withSkipped(fault.Wrap(fault.Corrupt, s.damage,
		"none of the checkpoints of cluster %s is intact (%d tried)", s.cluster, len(s.skipped)))
}

// skip notes that a checkpoint is damaged, if err says so, and reports whether another one may be tried.
func (s *search) skip(ctx context.Context, c manifest.Round, err error) bool {
	if fault.ClassOf(err) != fault.Corrupt {
		return false
	}
	if _, transient := s.transient[c.Epoch]; transient && s.again != c.Epoch && !errors.Is(err, tiers.ErrGone) {
		// A node may have lost its copy after it had fetched it. The next fetch shows whether others have one.
		s.again, s.left = c.Epoch, slices.Insert(s.left, 0, c.Epoch)
		return ctx.Err() == nil
	}
	finding := fmt.Sprintf("%s: %s", c, text.OneLine(err))
	if _, transient := s.transient[c.Epoch]; !transient {
		s.suspects = append(s.suspects, c)
	}
	state := "gone" // with its nodes, as transient checkpoints may be
	if !errors.Is(err, tiers.ErrGone) {
		state = "damaged"
		s.up.History.Record(&api.HistoryEntry{Kind: history.Damage, Cluster: c.Cluster, Text: finding})
	}
	if s.named != 0 || ctx.Err() != nil {
		return false
	}
	s.skipped, s.damage = append(s.skipped, finding), err
	s.up.Logger.Warn("checkpoint is damaged, trying the one before it",
		"cluster", c.Cluster, "epoch", c.Epoch, "error", err)
	s.up.Progress(&api.Event{
		Step: string(s.up.Kind), Text: fmt.Sprintf("%s is %s, trying the one before it: %s", c, state, text.OneLine(err)),
	})
	return true
}

// withSkipped adds the checkpoints that were skipped to an error.
func (s *search) withSkipped(err error) error {
	if len(s.skipped) == 0 {
		return err
	}
	return fmt.Errorf("%w (damaged and skipped: %s)", err, strings.Join(s.skipped, "; "))
}

// recordDamage verifies the checkpoints that the search has found damaged, so that lists,
// retention and later checkpoints know of the damage. A verification reads every byte, so it
// comes last, when no guest has to wait for it.
func (s *search) recordDamage(ctx context.Context) {
	for _, c := range s.suspects {
		if err := s.up.Archive.ConfirmDamage(ctx, c.Cluster, c.Epoch, Progress(s.up.Progress).verified); err != nil {
			s.up.Warn(stepVerify, fmt.Sprintf("the damage of %[1]s may not be recorded; "+
				"run fermata checkpoints verify %[1]s before you prune the repository", c), err)
		}
	}
}
