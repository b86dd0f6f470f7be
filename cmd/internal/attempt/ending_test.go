package attempt

import (
	"context"
	"fmt"
	"io"
	"syscall"
	"testing"

	"fermata/protocol/fault"
)

func TestPaused_HasFinishedIfAGuestHasJustPrintedItsStatus(t *testing.T) {
	w := newWatcher(Config{Console: io.Discard}, "c")
	w.tell(3)
	if got := new(attempt).paused(Terminate, w); got != (Result{Outcome: Finished, Status: 3}) {
		t.Errorf("result %+v, want status 3", got)
	}
}

func TestPaused_OnlyItsCommandLetsAJobSucceed(t *testing.T) {
	work := func(context.Context, string) (int, error) { return 0, nil }
	for status, want := range map[int]Outcome{0: Paused, 3: Finished} {
		w := newWatcher(Config{Work: work, Notice: t.Logf}, "c")
		w.tell(status)
		if got := new(attempt).paused(Terminate, w); got.Outcome != want {
			t.Errorf("after a guest has printed the status %d: %+v", status, got)
		}
	}
}

func TestCutShort_OnlyAMissingConsoleIsComplete(t *testing.T) {
	for errno, want := range map[syscall.Errno]bool{syscall.ENOENT: false, syscall.EIO: true, syscall.EMFILE: true} {
		sent := fault.New(fault.Internal, "%s", fmt.Errorf("open console of guest g: %w", errno))
		if got := cutShort(sent); got != want {
			t.Errorf("%v: cut short %t, want %t", sent, got, want)
		}
	}
}
