package walker

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"fermata/experiments/walk/internal/excuse"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/rig"
)

// cleanCampaign cleans the campaign of an earlier move. If that is disturbed, the walker repeats it after the move.
func (a *act) cleanCampaign() error {
	var c *started
	a.note(func(*turn) {
		if i := slices.IndexFunc(a.campaigns, func(c *started) bool { return c.concluded && !c.condemned }); i >= 0 {
			c = a.campaigns[i]
			c.condemned = true
		}
	})
	switch {
	case c == nil:
		return errSkipped
	case a.shared:
		return a.runClean(c)
	}
	return a.clean(c)
}

func (a *act) runClean(c *started) error {
	a.note(func(t *turn) { t.Deleted = append(t.Deleted, c.kept...) })
	line := "campaign clean --yes " + c.dir
	_, err := a.call(command{line: line, killed: a.oneIn(3), excuse: func(r *excuse.Refusal) bool {
		_, err := os.Stat(filepath.Join(c.dir, "state.json")) // a command was ended before its first or last write
		return r.Status == excuse.StatusNotFound && errors.Is(err, fs.ErrNotExist) && (c.condemned || !c.over)
	}})
	return err
}

// clean cleans a campaign, and checks that nothing is left of it. Until then, its checkpoints must be intact, whatever
// has become of the one that they descend from.
func (a *act) clean(c *started) error {
	_, checkpoints, err := a.belongings(c)
	if err != nil {
		return err
	}
	for _, id := range idsOf(checkpoints) {
		if err := unexcused(a.withStable(id, "checkpoints verify")); err != nil {
			return err
		}
	}
	if err = a.runClean(c); unexcused(err) != nil {
		return err
	}
	if _, absent := os.Stat(c.dir); err == nil && absent == nil {
		return model.Leak.Found("fermata campaign clean has left %s", c.dir)
	}
	a.note(func(*turn) { a.campaigns = slices.DeleteFunc(a.campaigns, func(o *started) bool { return o == c }) })
	clusters, checkpoints, err := a.belongings(c)
	if err != nil {
		return err
	}
	if left := slices.Concat(clusters, idsOf(checkpoints)); len(left) > 0 {
		return model.Leak.Found("fermata campaign clean has left %v", left)
	}
	return a.await(a.ctx, model.Leak, func() error {
		for _, h := range a.rig.Nodes {
			if files := h.FilesOf(c.Name+"-", rig.State, rig.Memory, rig.Tier); len(files) > 0 {
				return fmt.Errorf("fermata campaign clean has left %v", files)
			}
		}
		return nil
	})
}
