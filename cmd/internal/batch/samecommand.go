package batch

import (
	"context"
	"crypto/sha256"
	"fmt"

	"fermata/cmd/internal/batch/given"
	"fermata/cmd/internal/batch/order"
	"fermata/cmd/internal/private"
	"fermata/cmd/internal/results"
	"fermata/protocol/fault"
)

// On a workstation, people interrupt a command to change its script or a variable, and then repeat its line. To
// continue the saved command would give them the results of the old one. So a run notes what it was given. The note
// lies with the checkpoints, because a key finds those from any directory.

// The entries that tell the turns of a loop apart.
const (
	turnGiven = "$" + order.Variable
	lineGiven = "the command line"
)

// given returns what this run has. before is the note of an earlier one, or nil.
func (r *runner) given(before given.Digests) given.Digests {
	s, g := &r.script, given.Digests{}
	g.AddVariables(s.Surroundings.Inherited)
	g.AddVariables(s.Surroundings.Evaluated)
	g.AddFiles(s.Command, string(s.Surroundings.Dir), s.bound, before)
	if turn := r.env.Getenv(order.Variable); turn != "" { // guests do not inherit it
		g[turnGiven] = fmt.Sprintf("%+q", turn)
	}
	g[lineGiven] = fmt.Sprintf("%x", sha256.Sum256(r.line()))
	g["the image"] = fmt.Sprintf("%+q", r.containers.now.images())
	g["the standard input"], _ = s.Stdin.Digest() // then it differs
	return g
}

// noteGiven is called when the guests of a job with its own daemons have booted.
func (r *runner) noteGiven(ctx context.Context, site *private.Site) {
	var g given.Digests
	if r.local {
		g = r.given(nil)
	}
	if err := site.NoteGiven(ctx, g); err != nil {
		r.env.Notice("cannot note what the command was given, so a later run continues it even after a change: %v", err)
	}
}

// recallGiven reads the note of an earlier run. It fails if this one is going to be refused.
func (r *runner) recallGiven(site *private.Site) (err error) {
	var saved bool
	if r.own.given, saved = site.Given(); saved && !r.request.Fresh {
		_, err = r.compareLocal()
	}
	return err
}

// compareLocal refuses to continue a command that was given other things. If the user has named its key, it refuses
// only another command or turn of a loop, and otherwise returns what has changed.
func (r *runner) compareLocal() (changed string, err error) {
	before := r.own.given
	if !r.local || r.script.Abandon || before == nil {
		return "", nil
	}
	now := r.given(before)
	if was, is := before[turnGiven], now[turnGiven]; was != "" && is != "" && was != is {
		return "", fault.WithHint(
			fault.New(fault.Mismatch, "the key belongs to a saved command whose %s was %s, not %s", order.Variable, was, is),
			"give each turn its own --key, skip the turns before the saved one, or add --fresh to discard it")
	}
	if r.own.keyGiven && before[lineGiven] != now[lineGiven] {
		return "", fault.WithHint(fault.New(fault.Mismatch, "the key belongs to a saved command with another command line"),
			"repeat that command to continue it, give this one its own --key, or add --fresh to discard the saved one")
	}
	names := now.Changed(before)
	if len(names) == 0 {
		return "", nil
	}
	if changed = results.Names(names); r.own.keyGiven {
		return changed, nil
	}
	return "", fault.WithHint(
		fault.New(fault.Mismatch, "this command has been saved, but these have changed since: %s", changed),
		"add --fresh to begin anew, or --key "+r.key+" to continue it as it was")
}

// mayContinue is called when saved guests run again.
func (r *runner) mayContinue() error {
	changed, err := r.compareLocal()
	if changed != "" {
		r.env.Notice("the saved command goes on with what it has read of these, which have changed since: %s", changed)
	}
	return err
}
