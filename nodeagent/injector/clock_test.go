package injector_test

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"fermata/protocol/api"
)

// guestAgent takes the place of qemu-ga, which needs Linux in the guest. experiments/trials uses the real one.
type guestAgent struct {
	time           atomic.Int64 // its clock stands still
	frozen, broken atomic.Bool  // it refuses to tell the time; to set it
	noHwclock      atomic.Bool  // it sets the time, and then reports an error
	sets           atomic.Int32 // attempts
}

// bootWithAgent boots the guest busy with hooks that freeze its file systems.
func (r *rig) bootWithAgent() *guestAgent {
	spec := r.addGuest("busy", r.program())
	spec.GuestAgent, spec.Hooks = true, &api.GuestHooks{Freeze: true, TimeoutMs: 30_000}
	r.create(&api.CreateGuestsRequest{})
	socket := filepath.Join(r.machine("busy").Config.Dir, "agent.sock")
	r.must(os.Remove(socket))
	port, err := net.Listen("unix", socket)
	r.must(err)
	a := &guestAgent{}
	var serving sync.WaitGroup
	serving.Go(func() {
		for conn, err := port.Accept(); err == nil; conn, err = port.Accept() {
			for lines := bufio.NewScanner(conn); lines.Scan(); {
				_, _ = fmt.Fprintln(conn, a.answer(lines.Bytes())) // the caller may have gone
			}
			_ = conn.Close()
		}
	})
	r.t.Cleanup(func() {
		r.must(port.Close())
		serving.Wait()
	})
	return a
}

func (a *guestAgent) answer(line []byte) string {
	const refusal = `{"error": {"desc": "no"}}`
	var req struct {
		Execute   string
		Arguments struct{ ID, Time int64 }
	}
	if json.Unmarshal(bytes.TrimLeft(line, "\xff"), &req) != nil {
		return refusal
	}
	switch req.Execute {
	case "guest-sync-delimited":
		return fmt.Sprintf("\xff{\"return\": %d}", req.Arguments.ID)
	case "guest-fsfreeze-freeze", "guest-fsfreeze-thaw":
		a.frozen.Store(req.Execute == "guest-fsfreeze-freeze")
	case "guest-get-time":
		if a.frozen.Load() {
			return refusal
		}
	case "guest-set-time":
		if a.sets.Add(1); a.broken.Load() {
			return refusal
		}
		if a.time.Store(req.Arguments.Time); a.noHwclock.Load() {
			return refusal
		}
	default:
		return refusal
	}
	return fmt.Sprintf(`{"return": %d}`, a.time.Load())
}

func TestClock_IsSteppedWithoutHwclock(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	a := r.bootWithAgent()
	a.noHwclock.Store(true)
	last := r.end(r.inject("clock guests=busy step=24h for=1h"))
	if off := time.Duration(a.time.Load()); last.GetHits() != 1 || len(last.GetFailures()) > 0 || off.Abs() > time.Hour {
		t.Errorf("%v, and the clock is off by %s", last, off)
	}
}

func TestClock_ComesBack(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	a := r.bootWithAgent()
	isOff := func(when string, want time.Duration) {
		t.Helper()
		if got := time.Duration(a.time.Load()).Round(time.Hour); got != want {
			t.Fatalf("%s, the clock is off by %s, want %s", when, got, want)
		}
	}
	step := r.inject("clock guests=busy step=2h for=1h")
	isOff("during the fault", 2*time.Hour)
	if last := r.end(step); last.GetActive() || last.GetHits() != 1 || len(last.GetFailures()) > 0 {
		t.Errorf("%v, want one hit", last)
	}
	isOff("after the fault", 0)

	step = r.inject("clock guests=busy step=-3h for=3s")
	round := r.prepare(&api.PrepareRoundRequest{Mode: api.CaptureMode_CAPTURE_MODE_LIVE})
	r.await("an attempt to end the fault", func() bool { // there is none on a machine so slow that it has ended before
		return len(r.now(step).GetFailures()) > 0 || !r.now(step).GetActive()
	})
	r.complete(round)
	if r.awaitEnd(step); len(r.now(step).GetFailures()) > 0 {
		t.Errorf("%v, want no failure", r.now(step))
	}
	isOff("after hooks that were in the way", 0)

	// Nobody knows what a request has done that has failed, so it is not repeated.
	step = r.inject("clock guests=busy step=1h for=1h")
	a.broken.Store(true)
	sets := a.sets.Load()
	if last := r.end(step); !strings.Contains(fmt.Sprint(last.GetFailures()), "may still be off") || last.GetActive() ||
		a.sets.Load() != sets+1 {
		t.Errorf("%v after %d attempts, want a failure after one", last, a.sets.Load()-sets)
	}
	a.broken.Store(false)

	// If hooks are not the reason, there is nothing to wait for.
	step = r.inject("clock guests=busy step=1h for=1h")
	a.frozen.Store(true)
	if last := r.end(step); len(last.GetFailures()) != 1 || last.GetActive() {
		t.Errorf("%v, want a failure", last)
	}
}
