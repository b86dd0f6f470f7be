package member

import (
	"cmp"
	"context"
	"time"

	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// hookGrace bounds awaitHooks.
const hookGrace = 2 * time.Second

// quiesce runs the hooks that precede a guest's cut.
func quiesce(ctx context.Context, g *guestCut) error {
	if marks := g.Marks(); marks.Holds && g.Spec.GetHooks() != nil {
		return g.notQuiesced(fault.New(fault.Invalid, "its hooks cannot run during the %s", marks.Reason))
	}
	return g.notQuiesced(g.Hooks.Before(ctx))
}

// notQuiesced applies the guest's policy to a reason why it is not quiesced at its cut. err may be nil.
func (g *guestCut) notQuiesced(err error) error {
	if !g.Spec.GetHooks().GetOptional() {
		return err
	}
	g.noteHook(err)
	return nil
}

// noteHook puts the first failure of the guest's hooks into its report. err may be nil.
func (g *guestCut) noteHook(err error) {
	if err != nil {
		g.report.HookProblem = cmp.Or(g.report.HookProblem, text.OneLine(err))
	}
}

// awaitHooks gives quiesced guests a moment, because the agent may be about to end.
func (w *worker) awaitHooks() {
	if !w.rounds.cluster.Running() {
		return // guests that were never released cannot answer
	}
	ctx, cancel := context.WithTimeout(context.Background(), hookGrace)
	defer cancel()
	for _, g := range w.rounds.cluster.Guests() {
		_ = g.Hooks.Await(ctx) // a failure is logged, and the next agent tries again
	}
}
