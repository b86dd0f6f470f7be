package trials

import (
	"errors"
	"syscall"
	"testing"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

// TestLong_Cut_AnAgentHangs stops a node's agent for three seconds in the middle of checkpoints. Each checkpoint may
// commit or fail, but no frame between the guests may be lost, duplicated or reordered. The nodes exchange frames over
// plain TCP here, and over TLS in all other trials. It takes about 1 minute.
func TestLong_Cut_AnAgentHangs(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	r := newRig(t, 3, "--fabric-plaintext")
	r.imageFiles = guests.ImageFiles
	r.app.Count, r.app.Work = 3, guests.RunCanary
	r.app.Canary = guests.Canary{Rate: 60, SizeBytes: 200, Length: 25 * time.Second, Wires: guests.AllWires}
	r.start()
	r.must(nil, "cluster", "create", "-f", r.spec(nil))
	r.must(nil, "cluster", "start", r.cluster)
	r.sending()
	r.checkpoint("--mode", "live")
	pid, err := r.AgentPID("n2")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGCONT) }) // otherwise the lab could not end it
	committed, failed := 0, 0
	for _, delay := range []time.Duration{20, 60, 120, 250} {
		ended := make(chan error, 1)
		go func() {
			ended <- r.Command(t.Context(), r.Output(), nil, "checkpoint", r.cluster, "--mode", "live")
		}()
		time.Sleep(delay * time.Millisecond)
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Second)
		if err := syscall.Kill(pid, syscall.SIGCONT); err != nil {
			t.Fatal(err)
		}
		var refused *labrun.Failed
		switch err := <-ended; {
		case err == nil:
			committed++
		case errors.As(err, &refused):
			t.Logf("agent stopped after %d ms: %v", delay, refused)
			failed++
		default:
			t.Fatal(err)
		}
	}
	t.Logf("%d checkpoints were committed, %d failed", committed, failed)
	r.checkpoint("--mode", "live")
	if totals := r.counted(); !totals.Clean() {
		t.Errorf("%+v, want nothing lost, duplicated or reordered", totals)
	}
}
