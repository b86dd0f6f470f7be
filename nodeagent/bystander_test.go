package nodeagent

import (
	"context"
	"sync/atomic"
	"testing"

	"fermata/protocol/api"
	"fermata/vmm"
)

// TestRounds_GuestIsResumedWhateverEndsTheCutOfAnother fails the cut of one guest while the other is paused and about
// to be resumed. Each of the errors would excuse the agent from resuming the guest that it is about.
func TestRounds_GuestIsResumedWhateverEndsTheCutOfAnother(t *testing.T) {
	for _, failure := range []error{vmm.ErrGone, vmm.ErrIOError, vmm.ErrRan} {
		t.Run(failure.Error(), func(t *testing.T) {
			b := newRig(t, 2)
			_, err := b.agent.PrepareRound(t.Context(), &api.PrepareRoundRequest{
				Round: b.round(2), Nodes: []string{"n1"}, Cut: api.Cut_CUT_COLOURED,
				PauseBudgetMs: uint64(stepBudget.Milliseconds()),
			})
			if err != nil {
				t.Fatal(err)
			}
			var tried atomic.Bool
			resuming := make(chan struct{})
			b.machines[0].onContinue = func(ctx context.Context) error {
				if tried.Swap(true) {
					return nil
				}
				close(resuming)
				<-ctx.Done()
				return context.Cause(ctx) // like the driver of QEMU
			}
			b.machines[1].onFlush = func(ctx context.Context) error {
				select {
				case <-resuming:
				case <-ctx.Done():
				}
				return failure
			}
			if _, err := b.agent.CutRound(t.Context(), &api.CutRoundRequest{Round: b.round(2)}); err == nil {
				t.Error("the cut succeeded")
			}
			b.finish(2, false)
			if status := b.status(0); !tried.Load() || status != vmm.StatusRunning {
				t.Errorf("the bystander is %s after the round; it was paused in the round: %t", status, tried.Load())
			}
		})
	}
}

func TestRounds_GuestThatFailsAfterPrepareIsNotResumed(t *testing.T) {
	b := newRig(t, 2)
	failing := b.machines[0]
	failing.onSave = func(context.Context) error {
		failing.failed.Store(true)
		return vmm.ErrNotStopped
	}
	failing.onContinue = func(context.Context) error {
		t.Error("the guest that has failed was resumed")
		return nil
	}
	if err := b.cut(2, stepBudget); err == nil {
		t.Error("the cut succeeded")
	}
	b.finish(2, false)
	if status := b.status(1); status != vmm.StatusRunning {
		t.Errorf("the bystander is %s after the round", status)
	}
}
