package record

import (
	"time"

	"fermata/imageio/manifest"
	"fermata/protocol/api"
	"fermata/protocol/round"
)

// Commit is the time of a commit, which its own manifest cannot contain. The zero value is ready to use.
type Commit struct{ at time.Time }

// Note takes the time if this is the first news that the round is committed.
func (c *Commit) Note(outcome round.Outcome) {
	if outcome == round.Committed && c.at.IsZero() {
		c.at = time.Now()
	}
}

// Checkpoint is like the function Checkpoint, but its time until durable includes the commit. begun is Taken.Begun.
func (c *Commit) Checkpoint(m *manifest.Manifest, begun time.Time) (*api.Checkpoint, error) {
	done, err := Checkpoint(m)
	if err != nil {
		return nil, err
	}
	if all := micros(c.at.Sub(begun)); !c.at.IsZero() && all > done.GetDurableUs() {
		done.DurableUs, done.CommitUs = all, all-done.GetDurableUs()
	}
	return done, nil
}
