package nodeagent

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
	"fermata/vmm"
)

func TestRounds_CutStoreAndCutAgain(t *testing.T) {
	b := newRig(t, 2)
	for epoch := uint64(2); epoch < 5; epoch++ {
		if image := b.checkpoint(epoch); len(image.Guests) != 2 || len(image.Packs) == 0 {
			t.Errorf("image %v, want two guests in packs", image)
		}
		b.allRun()
		b.nothingCopied()
	}
}

func TestRounds_GuestThatDoesNotStopFailsTheRoundAndAllRun(t *testing.T) {
	b := newRig(t, 2)
	broken := fault.New(fault.NoSpace, "disk is full")
	b.machines[1].onStop = func(context.Context) error { return broken }
	if err := b.cut(2, stepBudget); fault.ClassOf(err) != fault.NoSpace {
		t.Errorf("cut: %v, want class no-space", err)
	}
	b.allRun()
	b.finish(2, false)
	b.machines[1].onStop = nil
	b.checkpoint(3)
}

func TestRounds_ResumeIsTriedUntilItSucceeds(t *testing.T) {
	b := newRig(t, 2)
	var left atomic.Int32
	left.Store(3)
	b.machines[0].onContinue = func(context.Context) error {
		if left.Add(-1) >= 0 {
			return errors.New("monitor is busy")
		}
		return nil
	}
	if err := b.cut(2, stepBudget); err == nil {
		t.Error("a cut whose guest could not be resumed succeeded")
	}
	b.allRun()
	b.finish(2, false)
	b.nothingCopied()
	b.checkpoint(3)
}

// TestRounds_GuestThatTheWatchdogLetRun checks that the round fails if the watchdog resumed the
// guest before its state was saved: memory that is read while the guest runs is not consistent.
func TestRounds_GuestThatTheWatchdogLetRun(t *testing.T) {
	b := newRig(t, 2)
	watchdog, err := b.machines[0].Reattach()
	if err != nil {
		t.Fatal(err)
	}
	b.machines[0].onContinue = watchdog.Continue // just before the agent resumes the guest
	if err := b.cut(2, stepBudget); err != nil {
		t.Fatal(err)
	}
	if _, err := b.persist(2); fault.ClassOf(err) != fault.Deadline || !strings.Contains(err.Error(), "ran before it was saved") {
		t.Errorf("persist: %v, want class deadline", err)
	}
	b.allRun()
	b.finish(2, false)
	b.machines[0].onContinue = nil
	b.checkpoint(3)
}

func TestRounds_GuestThatEndsWhileStoppedHoldsUpNobody(t *testing.T) {
	b := newRig(t, 2)
	b.machines[0].onSave = func(context.Context) error {
		b.machines[0].Crash()
		return nil
	}
	if err := b.cut(2, stepBudget); err == nil {
		t.Error("a cut whose guest ended succeeded")
	}
	b.await("the other guest to run", func() bool { return b.status(1) == vmm.StatusRunning })
	b.finish(2, false) // returns only when no guest is paused
	b.nothingCopied()
}

// TestRounds_HangingDiskDoesNotKeepGuestsFromRunning lets the copying of a guest's memory hang in
// the kernel, where it cannot be cancelled.
func TestRounds_HangingDiskDoesNotKeepGuestsFromRunning(t *testing.T) {
	b := newRig(t, 2)
	pipe := filepath.Join(t.TempDir(), "hangs")
	if err := unix.Mkfifo(pipe, 0o600); err != nil { // opening it waits for a writer
		t.Fatal(err)
	}
	b.machines[0].memoryPath = pipe
	if err := b.cut(2, 300*time.Millisecond); fault.ClassOf(err) != fault.Deadline {
		t.Errorf("cut: %v, want class deadline", err)
	}
	b.allRun()
	b.finish(2, false)
	w, err := os.OpenFile(pipe, os.O_WRONLY, 0) // the disk works again
	if err != nil {
		t.Fatal(err)
	}
	w.Close()
	b.machines[0].memoryPath = ""
	b.checkpoint(3)
	b.nothingCopied()
}

func TestRounds_AbandonedSaveIsNotReported(t *testing.T) {
	b := newRig(t, 1)
	b.machines[0].onSave = func(ctx context.Context) error {
		<-ctx.Done() // the save succeeds, but too late
		return nil
	}
	if err := b.cut(2, 200*time.Millisecond); fault.ClassOf(err) != fault.Deadline {
		t.Errorf("cut: %v, want class deadline", err)
	}
	b.allRun()
	b.finish(2, false)
}

func TestEndRound_LetsGuestsRunInTheMiddleOfACut(t *testing.T) {
	b := newRig(t, 2)
	saving := make(chan struct{}, 2)
	for _, m := range b.machines {
		m.onSave = func(ctx context.Context) error {
			saving <- struct{}{}
			<-ctx.Done()
			return ctx.Err()
		}
	}
	cut := make(chan error, 1)
	go func() { cut <- b.cut(2, stepBudget) }()
	<-saving
	if err := b.cluster.EndRounds(t.Context()); err != nil {
		t.Error(err)
	}
	for i := range b.machines {
		if s := b.status(i); s != vmm.StatusRunning {
			t.Errorf("guest %d is %s after EndRounds, want running", i, s)
		}
	}
	if err := <-cut; err == nil {
		t.Error("the cut succeeded although EndRounds interrupted it")
	}
	b.nothingCopied()
}

func TestReleaseGuests_LateRepetitionDoesNotDisturbACut(t *testing.T) {
	b := newRig(t, 1)
	saving, goOn := make(chan struct{}), make(chan struct{})
	b.machines[0].onSave = func(context.Context) error {
		close(saving)
		<-goOn
		return nil
	}
	cut := make(chan error, 1)
	go func() { cut <- b.cut(2, stepBudget) }()
	<-saving
	if err := b.agent.keeper.Release(t.Context(), &api.ReleaseGuestsRequest{Fence: b.fence, Cluster: "c"}); err != nil {
		t.Error(err)
	}
	if s := b.status(0); s != vmm.StatusPaused {
		t.Errorf("guest is %s during a cut, want paused", s)
	}
	close(goOn)
	if err := <-cut; err != nil {
		t.Error(err)
	}
	b.finish(2, false)
}

func TestFence_NewerCoordinatorIsKnownToTheRounds(t *testing.T) {
	b := newRig(t, 1)
	if _, err := b.agent.host.Fence(t.Context(), "c", &api.Fence{Store: 1, Token: 5}); err != nil {
		t.Fatal(err)
	}
	// A call of the old coordinator that passed the fence before the newer one appeared.
	_, err := b.cluster.Rounds().Call(t.Context(), round.Request{
		Call: round.CallPrepare, Round: round.ID{Cluster: "c", Epoch: 2}, Token: 4, To: "n1",
		Members: []round.NodeID{"n1"}, Options: round.Options{PauseBudget: time.Second},
	})
	if fault.ClassOf(err) != fault.Stale {
		t.Errorf("error = %v, want class stale", err)
	}
}
