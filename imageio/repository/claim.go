package repository

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fermata/imageio/pack"
)

// A Writer protects old packs until its round has an outcome. It makes a claim durable first, and then checks that the
// packs are there. A sweep first takes packs away and then reads the claims, so one of the two always notices the other
// (R3).

// witnesses is how many packs of a node the coordinator checks again; see Result.Witnesses.
const witnesses = 4

// claim is the first of those steps.
func (w *Writer) claim(ids []pack.ID) error {
	if len(ids) == 0 {
		return nil
	}
	name, err := w.r.NewClaim(w.round, w.node, namesOf(ids))
	if err != nil {
		return fmt.Errorf("claim packs: %w", err)
	}
	w.claims = append(w.claims, name)
	return nil
}

// protect takes both steps for those of some packs that Begin has not protected.
//
// On error: ErrPackMissing if a pack is gone. The index has then forgotten all that are, so that the next round does
// not rely on them.
func (w *Writer) protect(ctx context.Context, ids []pack.ID) error {
	ids = slices.DeleteFunc(slices.Clone(ids), func(id pack.ID) bool { return w.safe[id] })
	if len(ids) == 0 || w.r.transient {
		return nil
	}
	if err := w.claim(ids); err != nil {
		return err
	}
	err := w.r.Packs.Require(ctx, namesOf(ids))
	if errors.Is(err, ErrPackMissing) {
		_, _, unknown := w.r.sift(ctx, ids)
		return errors.Join(err, unknown)
	}
	return err
}

// witnessesOf chooses some packs of a round, the new ones first.
func witnessesOf(fresh, old []pack.ID) []string {
	fresh = fresh[:min(len(fresh), max(witnesses/2, witnesses-len(old)))]
	return namesOf(slices.Concat(fresh, old[:min(len(old), witnesses-len(fresh))]))
}
