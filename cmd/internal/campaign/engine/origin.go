package engine

import (
	"context"
	"maps"

	"fermata/cmd/internal/campaign/origin"
	"fermata/coordinator/spec"
)

// saveOrigin stores the state of a campaign that has just got its checkpoint. The setup may have built the scripts, so
// they are marked only now.
func (e *Engine) saveOrigin(ctx context.Context, ofGuests origin.Marks) error {
	if maps.Copy(ofGuests, origin.OfScripts(ctx, e.File)); ctx.Err() != nil {
		return ctx.Err()
	}
	e.Results.State.Origin = ofGuests
	return e.Results.Save()
}

// Outdated returns what has changed since the campaign has got its checkpoint, and what cannot be compared.
func (e *Engine) Outdated(ctx context.Context) (changed, unknown []string, _ error) {
	state := &e.Results.State
	switch {
	case state.Checkpoint == "":
	case state.Origin != nil:
		state.Origin = state.Origin.Move(state.Inputs.Dir, e.File.Dir)
		changed, unknown = state.Origin.Compare(ctx, e.Operator)
		changed = append(changed, state.Origin.Added(e.File)...)
	case e.File.HasSpec(): // of an earlier release, so only the times of files can tell
		s, err := spec.Stored("", []byte(state.Inputs.Spec))
		if err != nil {
			return nil, nil, err
		}
		changed = origin.OfGuests(ctx, e.Operator, s).WrittenAfter(state.Begun)
		fallthrough
	default:
		for t, err := range e.Results.Trials() { // the setup has preceded the first trial
			if err != nil {
				return nil, nil, err
			}
			changed = append(changed, origin.OfScripts(ctx, e.File).WrittenAfter(t.Begun)...)
			break
		}
	}
	return changed, unknown, ctx.Err()
}
