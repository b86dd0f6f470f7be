package pages

import (
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
)

// TakenOver describes guests that an earlier agent has run.
type TakenOver struct {
	Guests []string
	Since  uint64 // the epoch in which their incarnation began
	From   string // the checkpoint from which it was restored; may be empty
}

// TakeOver lets the first direct round build on the packs that the guests have in the repository.
func (c *Chain) TakeOver(t TakenOver) { c.takenOver = &t }

// packs returns those of the last checkpoint of the incarnation before a round, or else of its origin.
func (t *TakenOver) packs(repo *repository.Repository, e manifest.Round) ([]string, error) {
	m, err := repo.Previous(e)
	if from, named := manifest.ParseRound(t.From); named && err == nil && (m == nil || m.Epoch < t.Since) {
		if rec, _ := repo.ReadOutcome(from); rec.Manifest != nil { // it may have been deleted, or transient
			m = rec.Manifest
		}
	}
	if m == nil {
		return nil, err
	}
	return repository.PacksOfGuests(m, t.Guests), nil
}
