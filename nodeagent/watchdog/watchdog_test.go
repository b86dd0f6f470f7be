package watchdog

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/mustrun"
	"fermata/vmm/qmp"
	"fermata/vmm/uffd"
)

// TestMain lets the test binary act as the watchdog process. It prints the guests that it resumes.
func TestMain(m *testing.M) {
	if os.Getenv("WATCHDOG_TEST_SERVE") == "1" {
		err := Serve(context.Background(), os.Stdin, Rescue{
			Resume: func(_ context.Context, socket string) error {
				say("resume", socket)
				return nil
			},
			Revoke: uffd.Revoke,
		})
		if err != nil {
			say("error", err)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// say prints to standard error, the only output that an agent gives its watchdog. Tests that start
// the process by a shell read standard output instead.
func say(args ...any) {
	out := os.Stderr
	if os.Getenv("WATCHDOG_TEST_STDOUT") == "1" {
		out = os.Stdout
	}
	fmt.Fprintln(out, args...)
}

// serve runs Serve on a pipe and returns the sockets of the resumed guests, sorted.
func serve(t *testing.T, script func(w io.Writer, resumed <-chan string)) []string {
	t.Helper()
	r, w := io.Pipe()
	resumed := make(chan string, 16)
	done := make(chan error, 1)
	go func() {
		done <- Serve(t.Context(), r, Rescue{Resume: func(_ context.Context, s string) error { resumed <- s; return nil }})
	}()
	script(w, resumed)
	w.Close()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	close(resumed)
	var got []string
	for s := range resumed {
		got = append(got, s)
	}
	slices.Sort(got)
	return got
}

func TestServe_ResumesHeldGuestsWhenAgentDies(t *testing.T) {
	got := serve(t, func(w io.Writer, _ <-chan string) {
		send(t, w, request{Do: doHold, Budget: time.Minute, FD: -1, Socket: "/run/a b.sock"})
		send(t, w, request{Do: doHold, Budget: time.Minute, FD: -1, Socket: "/run/c.sock"})
		send(t, w, request{Do: doRelease, Socket: "/run/c.sock"})
	})
	if want := []string{"/run/a b.sock"}; !slices.Equal(got, want) {
		t.Errorf("resumed %q, want %q", got, want)
	}
}

func TestServe_ResumesAtDeadlineWhenAgentHangs(t *testing.T) {
	serve(t, func(w io.Writer, resumed <-chan string) {
		send(t, w, request{Do: doHold, Budget: 10 * time.Millisecond, FD: -1, Socket: "/run/a.sock"})
		select {
		case s := <-resumed:
			if s != "/run/a.sock" {
				t.Errorf("resumed %q, want /run/a.sock", s)
			}
		case <-time.After(10 * time.Second):
			t.Error("the guest was not resumed after its deadline")
		}
	})
}

func TestServe_LeavesTheNextQEMUOfAGuestAlone(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := unix.Mknod("stale", unix.S_IFSOCK|0o600, 0); err != nil {
		t.Fatal(err)
	}
	for _, socket := range []string{"stale", "removed"} {
		var requests strings.Builder
		send(t, &requests, request{Do: doHold, Budget: time.Hour, FD: -1, Socket: socket})
		attempts := 0
		err := Serve(t.Context(), strings.NewReader(requests.String()), Rescue{Resume: func(ctx context.Context, socket string) (err error) {
			if attempts++; attempts == 1 {
				_, err = qmp.Dial(ctx, socket)
			}
			return err
		}})
		if attempts != 1 || err == nil {
			t.Errorf("%s socket: %d attempts, %v; want one that fails", socket, attempts, err)
		}
	}
}

func TestMissesWithin(t *testing.T) {
	for budget, want := range map[time.Duration]int{0: 2, 3500 * time.Millisecond: 3, time.Hour: misses} {
		if got := missesWithin(budget); got != want {
			t.Errorf("budget %s: %d misses, want %d", budget, got, want)
		}
	}
}

// A guest that is resumed may need its memory at once. The test runs in simulated time.
func TestServe_ResumingDoesNotDelayRevoking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		begun, revoked := time.Now(), make(chan time.Duration, 1)
		go Serve(t.Context(), r, Rescue{
			Resume: func(context.Context, string) error { return nil },
			Revoke: func(int, int, []uffd.Range) error { revoked <- time.Since(begun); return nil },
		})
		defer w.Close()
		send(t, w, request{Do: doWatch, Budget: 3 * time.Second, ID: 1, FD: 3, Ranges: []uffd.Range{{Addr: 4096, Len: 4096}}})
		send(t, w, request{Do: doHold, Budget: 2900 * time.Millisecond, FD: -1, Socket: "/run/a.sock"})
		if after := <-revoked; after != 3*time.Second {
			t.Errorf("revoked after %s, want 3s", after)
		}
	})
}

// TestServe_ResumesAgainUntilReleased checks that the watchdog keeps resuming a guest after its
// deadline, because a hanging agent may continue and pause it again. The first attempt fails.
func TestServe_ResumesAgainUntilReleased(t *testing.T) {
	r, w := io.Pipe()
	calls := make(chan int)
	n := 0 // needs no lock: there is one socket, so attempts do not overlap
	done := make(chan error, 1)
	go func() {
		done <- Serve(t.Context(), r, Rescue{Resume: func(context.Context, string) error {
			n++
			calls <- n
			if n == 1 {
				return errors.New("monitor is busy")
			}
			return nil
		}})
	}()
	send(t, w, request{Do: doHold, Budget: 0, FD: -1, Socket: "/run/a.sock"})
	for want := 1; want <= 3; want++ {
		select {
		case got := <-calls:
			if got != want {
				t.Fatalf("got attempt %d, want %d", got, want)
			}
		case <-time.After(10 * time.Second):
			t.Fatalf("attempt %d to resume the guest did not come", want)
		}
	}
	send(t, w, request{Do: doRelease, Socket: "/run/a.sock"})
	w.Close()
	for {
		select {
		case <-calls: // an attempt may have been in progress
		case err := <-done:
			if err != nil {
				t.Error(err)
			}
			return
		}
	}
}

// TestServe_HangingMonitorHoldsUpNobody checks that the watchdog resumes a guest while the monitor
// of another one does not answer.
func TestServe_HangingMonitorHoldsUpNobody(t *testing.T) {
	r, w := io.Pipe()
	free := make(chan struct{})
	resumed := make(chan string, 1)
	done := make(chan error, 1)
	go func() {
		done <- Serve(t.Context(), r, Rescue{Resume: func(_ context.Context, socket string) error {
			if socket == "/run/hangs.sock" {
				<-free
				return nil
			}
			resumed <- socket
			return nil
		}})
	}()
	send(t, w, request{Do: doHold, Budget: time.Minute, FD: -1, Socket: "/run/hangs.sock"})
	send(t, w, request{Do: doHold, Budget: time.Minute, FD: -1, Socket: "/run/a.sock"})
	w.Close()
	select {
	case <-resumed:
	case <-time.After(10 * time.Second):
		t.Error("the guest with a working monitor was not resumed")
	}
	close(free)
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// TestWatchdog_IsReplacedWhenItDies kills the watchdog process. The next one must know the guests
// that are held.
func TestWatchdog_IsReplacedWhenItDies(t *testing.T) {
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("WATCHDOG_TEST_SERVE", "1")
	out, log, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	w, err := Start([]string{exe}, log)
	if err != nil {
		t.Fatal(err)
	}
	if err := w.Hold("/run/a.sock", nil, time.Hour); err != nil {
		t.Fatal(err)
	}
	if err := w.proc.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	if _, err := w.proc.Process.Wait(); err != nil {
		t.Fatal(err)
	}
	if err := w.Hold("/run/b.sock", nil, time.Hour); err != nil {
		t.Fatalf("hold after the watchdog died: %v", err)
	}
	if err := w.Release("/run/b.sock"); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	log.Close()
	if b, _ := io.ReadAll(out); string(b) != "resume /run/a.sock\n" {
		t.Errorf("the second watchdog printed %q, want only that it resumed /run/a.sock", b)
	}
}

// TestWatchdog_UsesTheAgentsConnection simulates an agent that hangs while it is connected to a
// monitor that serves only one client.
func TestWatchdog_UsesTheAgentsConnection(t *testing.T) {
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("WATCHDOG_TEST_SERVE", "1")
	log, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	w, err := Start([]string{exe}, log)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	monitor, conn := os.NewFile(uintptr(ends[0]), "monitor"), os.NewFile(uintptr(ends[1]), "agent")
	defer monitor.Close()
	if err := w.Hold("/run/a.sock", conn, time.Millisecond); err != nil {
		t.Fatal(err)
	}
	in := bufio.NewReader(monitor)
	for range 2 { // the watchdog repeats the command while the agent hangs
		if err := monitor.SetReadDeadline(time.Now().Add(10 * time.Second)); err != nil {
			t.Fatal(err)
		}
		if line, err := in.ReadString('\n'); err != nil || line != `{"execute":"cont","id":0}`+"\n" {
			t.Fatalf("the monitor received %q (%v), want the command cont", line, err)
		}
	}
	if err := w.Release("/run/a.sock"); err != nil {
		t.Fatal(err)
	}
	if err := monitor.SetReadDeadline(time.Now().Add(10 * time.Second)); err != nil {
		t.Fatal(err)
	}
	if rest, err := io.ReadAll(in); err != nil { // ends when both copies are closed
		t.Errorf("after the release the monitor received %q (%v), want the end of the connection", rest, err)
	}
}

// TestRescue_DoesNotWaitForAFullMonitor simulates a QEMU that hangs, so that its monitor takes no more
// commands.
func TestRescue_DoesNotWaitForAFullMonitor(t *testing.T) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(ends[1])
	for err == nil {
		_, err = unix.Write(ends[1], make([]byte, 64))
	}
	result := make(chan error, 1)
	go func() { result <- Rescue{}.resumeThrough(t.Context(), os.Getpid(), ends[1], "/run/a.sock", true) }()
	select {
	case err := <-result:
		if !errors.Is(err, unix.EAGAIN) {
			t.Errorf("command to a full monitor: %v, want %v", err, unix.EAGAIN)
		}
	case <-time.After(10 * time.Second):
		t.Error("the watchdog waits for a monitor that takes no commands")
	}
	_ = unix.Close(ends[0]) // interrupts a write that waits
}

// TestWatchdog_RevokesTrackingOfAHangingAgent simulates an agent that stops sending heartbeats while
// it tracks writes.
func TestWatchdog_RevokesTrackingOfAHangingAgent(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	if testing.Short() {
		t.Skip("waits for the watchdog's patience")
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("WATCHDOG_TEST_SERVE", "1")
	w, err := Start([]string{exe}, os.Stderr)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	memory, err := unix.Mmap(-1, 0, 64<<10, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(memory)
	whole := uffd.Range{Addr: addressOf(memory), Len: uint64(len(memory))}
	var fds [2]*uffd.FD
	for i := range fds {
		if fds[i], err = uffd.New(); err != nil {
			t.Fatal(err)
		}
		defer fds[i].Close()
	}
	if err := fds[0].Register(whole); err != nil {
		t.Fatal(err)
	}
	if err := fds[0].ProtectAnonymous(whole); err != nil {
		t.Fatal(err)
	}
	id, err := w.Watch(fds[0].Number(), []uffd.Range{whole}, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	// While the agent sends heartbeats, the tracking must stay.
	time.Sleep((misses + 1) * beatEvery)
	if err := fds[0].Protect(whole); err != nil {
		t.Fatalf("protect memory while the agent sends heartbeats: %v", err)
	}
	w.mu.Lock() // stops the heartbeats
	written := make(chan struct{})
	go func() {
		memory[5] = 1 // blocks, because nobody handles the page fault
		close(written)
	}()
	select {
	case <-written:
	case <-time.After(4 * misses * beatEvery):
		t.Error("a write is still blocked by the hanging agent")
	}
	w.mu.Unlock()
	if err := fds[0].Protect(whole); !errors.Is(err, uffd.ErrRevoked) {
		t.Errorf("protect memory after the tracking was revoked: %v, want %v", err, uffd.ErrRevoked)
	}
	if err := w.Unwatch(id); err != nil {
		t.Error(err)
	}
}

// TestWatchdog_OutlivesItsAgent kills the process that holds the pipe.
func TestWatchdog_OutlivesItsAgent(t *testing.T) {
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	// The shell acts as the agent: it starts the watchdog in its own session, holds a guest and is killed.
	out, stdout, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	agent := exec.Command("sh", "-c", `{ echo '{"do":"hold","budget_ns":60000000000,"fd":-1,"socket":"/run/a.sock"}'; echo ready >&2; exec sleep 60; } | setsid "$0"`, exe)
	agent.Env = append(os.Environ(), "WATCHDOG_TEST_SERVE=1", "WATCHDOG_TEST_STDOUT=1")
	agent.Stdout = stdout
	ready, err := agent.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	stdout.Close()
	if line, _ := bufio.NewReader(ready).ReadString('\n'); strings.TrimSpace(line) != "ready" {
		t.Fatalf("the agent printed %q, want ready", line)
	}
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", agent.Process.Pid, agent.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	writer := strings.Fields(string(children))[0] // the left side of the pipe
	if err := exec.Command("kill", "-9", writer).Run(); err != nil {
		t.Fatal(err)
	}
	if line, _ := bufio.NewReader(out).ReadString('\n'); line != "resume /run/a.sock\n" {
		t.Errorf("the watchdog printed %q after the agent's death, want that it resumed /run/a.sock", line)
	}
	_ = agent.Wait()
}

// send writes a request as an agent does.
func send(t *testing.T, w io.Writer, req request) {
	t.Helper()
	line, err := req.line()
	if err == nil {
		_, err = w.Write(line)
	}
	if err != nil {
		t.Error(err)
	}
}
