package batch

import (
	"context"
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

// given returns what this run has. before is the note of an earlier one, or nil.
func (r *runner) given(before given.Digests) given.Digests {
	s, g := &r.script, given.Digests{}
	g.AddVariables(s.Surroundings.Inherited)
	g.AddVariables(s.Surroundings.Evaluated)
	g.AddFiles(s.Command, string(s.Surroundings.Dir), s.bound, before)
	g.AddTargets(s.Command, string(s.Surroundings.Dir), s.bound, before)
	g.AddBinds(s.bound, s.HostDir)
	if user := s.Surroundings.User; user != nil {
		g["$HOME"] = fmt.Sprintf("%+q", given.Resolved(string(user.Home)))
	}
	g.AddTurn(r.env.Getenv(order.Variable), s.HostDir, r.line()) // guests do not inherit that variable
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
	if err := now.CheckTurn(before); err != nil {
		return "", err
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
		"add --fresh to begin anew, or --key "+r.key+" to continue it all the same")
}

// needsSamePipe reports whether a saved command is continued only with what its pipe has had. Since not every pipe can
// be repeated, a key without any input continues it, too.
func (r *runner) needsSamePipe() bool {
	return r.local && !r.script.Abandon && (!r.own.keyGiven || r.script.Stdin != nil)
}

// mayContinue is called when saved guests run again.
func (r *runner) mayContinue() error {
	changed, err := r.compareLocal()
	if changed != "" {
		r.env.Notice("the saved command goes on with what it has read of these, which have changed since: %s", changed)
	}
	return err
}
