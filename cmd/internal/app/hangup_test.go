package app

import (
	"context"
	"io"
	"os"
	"syscall"
	"testing"
)

// TestSupervise_HangUpLetsTheCommandCleanUp: a hang-up arrives more than once, and nobody is there to insist.
func TestSupervise_HangUpLetsTheCommandCleanUp(t *testing.T) {
	signals := make(chan os.Signal)
	status := supervise(func(ctx context.Context, _ *Env) error {
		signals <- syscall.SIGHUP
		<-ctx.Done()
		signals <- syscall.SIGHUP
		return nil
	}, &Env{Stderr: io.Discard}, signals)
	if status != 0 {
		t.Errorf("status %d, want 0 from a command that has finished", status)
	}
}
