package inject

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
	"fermata/vmm/qmp"
	"fermata/vmm/vmmtest"
)

var bg = context.Background()

// getppid injects a call whose result is known.
func getppid(t testing.TB, pid int) {
	t.Helper()
	err := With(t.Context(), pid, func(th *Thread) error {
		got, err := th.Syscall(unix.SYS_GETPPID)
		if err == nil && int(got) != os.Getpid() {
			err = fmt.Errorf("getppid returned %d, want %d", got, os.Getpid())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func times(n int) int {
	if testing.Short() {
		return n / 10
	}
	return n
}

func TestWith_DisturbsNobody(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	tg := startTarget(t, 0)
	for range times(1000) {
		getppid(t, tg.pid())
	}
	tg.end()
}

func TestWith_LosesNoSignal(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	n := times(700)
	tg := startTarget(t, n)
	for range n {
		if err := unix.Kill(tg.pid(), realTime); err != nil {
			t.Fatal(err)
		}
		getppid(t, tg.pid())
	}
	tg.end()
}

func TestSyscall_GivesTheErrorOfTheCall(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	tg := startTarget(t, 0)
	err := With(t.Context(), tg.pid(), func(th *Thread) error {
		if _, err := th.Syscall(unix.SYS_CLOSE, 12345); !errors.Is(err, unix.EBADF) {
			return fmt.Errorf("close an invalid descriptor: %v, want EBADF", err)
		}
		if _, err := th.Syscall(1, 2, 3, 4, 5, 6, 7, 8); err == nil {
			return errors.New("a call with seven arguments returned no error")
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	tg.end()
}

func TestWith_LeavesAStoppedProcessStopped(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	tg := startTarget(t, 0)
	if err := unix.Kill(tg.pid(), unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	awaitState(t, tg.pid(), "T")
	for range 20 {
		getppid(t, tg.pid())
		awaitState(t, tg.pid(), "T")
	}
	if err := unix.Kill(tg.pid(), unix.SIGCONT); err != nil {
		t.Fatal(err)
	}
	getppid(t, tg.pid())
	tg.end()
}

// awaitState waits until a process is in the given state (proc_pid_stat(5)).
func awaitState(t testing.TB, pid int, want string) {
	t.Helper()
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(time.Millisecond) { // polls, with a deadline
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			t.Fatal(err)
		}
		if state := strings.Fields(string(b[strings.LastIndexByte(string(b), ')')+1:]))[0]; state == want {
			return
		} else if time.Now().After(deadline) {
			t.Fatalf("process is in state %s, want %s", state, want)
		}
	}
}

func TestWith_SaysWhyNot(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	nothing := func(*Thread) error { return nil }
	tg := startTarget(t, 0)
	tracer := startTracer(t, tg.pid())
	tracer.Process.Signal(unix.SIGSTOP) // it stops while it traces, or between two calls
	awaitState(t, tracer.Process.Pid, "T")
	if err := With(t.Context(), tg.pid(), nothing); err != nil && !errors.Is(err, ErrForbidden) {
		t.Errorf("a process with another tracer: %v, want ErrForbidden or no error", err)
	}
	tracer.Process.Kill()
	tracer.Wait()

	ended := exec.Command("true")
	if err := ended.Start(); err != nil {
		t.Fatal(err)
	}
	awaitState(t, ended.Process.Pid, "Z")
	if err := With(t.Context(), ended.Process.Pid, nothing); !errors.Is(err, ErrGone) {
		t.Errorf("a zombie: %v, want ErrGone", err)
	}
	ended.Wait()
	if err := With(t.Context(), ended.Process.Pid, nothing); !errors.Is(err, ErrGone) {
		t.Errorf("no process: %v, want ErrGone", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := With(ctx, tg.pid(), nothing); !errors.Is(err, context.Canceled) {
		t.Errorf("a cancelled context: %v, want context.Canceled", err)
	}
}

// dieAt is a tracer that kills itself at the n-th call of reached. It exits with 0 if
// there are fewer calls.
func dieAt() {
	pid, _ := strconv.Atoi(os.Args[1])
	n, _ := strconv.Atoi(os.Args[2])
	reached = func(string) {
		if n--; n == 0 {
			_ = unix.Kill(os.Getpid(), unix.SIGKILL)
			select {}
		}
	}
	if err := With(bg, pid, func(t *Thread) error { _, err := t.Syscall(unix.SYS_GETPPID); return err }); err != nil {
		fmt.Fprintln(os.Stderr, "tracer:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// dieTracing runs tracers, each of which dies at the next call of reached, and calls check
// after each. It returns the number of deaths.
func dieTracing(t *testing.T, pid int, check func(place int)) int {
	t.Helper()
	for place := 1; ; place++ {
		cmd := exec.Command("/proc/self/exe", fmt.Sprint(pid), fmt.Sprint(place))
		cmd.Env = append(os.Environ(), targetEnv+"=dying")
		cmd.Stderr = os.Stderr
		err := cmd.Run()
		check(place)
		if err == nil {
			return place - 1
		}
		if ws, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || !ws.Signaled() {
			t.Fatalf("tracer: %v", err)
		}
	}
}

// TestWith_DiesWithoutHarm_Computation lets tracers die while they trace a shell that
// computes all the time.
func TestWith_DiesWithoutHarm_Computation(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	// The shell computes until dir is gone. It checks that only now and then, so that tracers
	// rarely find it in a system call.
	const script = `i=0 s=0
		until [ $((i % 10000)) = 9999 ] && [ ! -e "$0" ]; do s=$(( (s*31+i) % 1000003 )); i=$((i+1)); done
		echo $i $s`
	dir := t.TempDir()
	shell := exec.CommandContext(t.Context(), "dash", "-c", script, dir)
	var out strings.Builder
	shell.Stdout = &out
	if err := shell.Start(); err != nil {
		t.Fatal(err)
	}
	places := 0
	for range times(10) {
		places += dieTracing(t, shell.Process.Pid, func(int) {})
	}
	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}
	if err := shell.Wait(); err != nil {
		t.Fatalf("the shell: %v", err)
	}
	var steps, got, want int
	if _, err := fmt.Sscan(out.String(), &steps, &got); err != nil || steps%10000 != 9999 {
		t.Fatalf("the shell printed %q, %v; want its last step and its result", out.String(), err)
	}
	for i := range steps {
		want = (want*31 + i) % 1000003
	}
	if got != want {
		t.Errorf("the shell computed %d in %d steps, want %d", got, steps, want)
	}
	if places < times(10)*5 {
		t.Errorf("%d tracers have died, want at least %d", places, times(10)*5)
	}
}

// TestWith_DiesWithoutHarm_Wait lets tracers die while they trace a sleeping program. Its
// vector registers hold values that only the signal frame can restore.
func TestWith_DiesWithoutHarm_Wait(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	sleeper := exec.Command("sleep", "1000")
	if err := sleeper.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = sleeper.Process.Kill()
		_ = sleeper.Wait()
	}()
	pid := sleeper.Process.Pid
	awaitState(t, pid, "S")
	setVectors(t, pid)
	n := dieTracing(t, pid, func(place int) {
		awaitState(t, pid, "S")
		if !hasVectors(t, pid) {
			t.Errorf("place %d: the vector registers have changed", place)
		}
	})
	if n < 5 {
		t.Errorf("%d tracers have died, want at least 5", n)
	}
}

// TestWith_DiesWithoutHarm_QEMU lets tracers die while they trace a QEMU whose guest
// counts.
func TestWith_DiesWithoutHarm_QEMU(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.UFFD)
	dir := t.TempDir()
	program, console, monitor := filepath.Join(dir, "program"), filepath.Join(dir, "console"), filepath.Join(dir, "q")
	if err := os.WriteFile(program, vmmtest.Program(), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("qemu-system-x86_64", "-machine", "q35", "-nodefaults", "-display", "none", "-m", "16",
		"-kernel", program, "-serial", "file:"+console, "-qmp", "unix:"+monitor+",server=on,wait=off")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	client := dialMonitor(t, monitor)
	defer client.Close()
	deaths := 0
	for range times(10) {
		deaths += dieTracing(t, cmd.Process.Pid, func(place int) {
			if s, err := client.QueryStatus(t.Context()); err != nil || !s.Running {
				t.Fatalf("place %d: the guest's state is %+v, %v, want it running", place, s, err)
			}
		})
	}
	before, err := os.ReadFile(console)
	if err != nil {
		t.Fatal(err)
	}
	waittest.Until(t, 20*time.Second, "the guest to continue", func() bool {
		now, err := os.ReadFile(console)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := vmmtest.CheckConsole(string(now), 1); err != nil {
			t.Fatal(err)
		}
		return len(now) > len(before)
	})
	t.Logf("%d deaths", deaths)
}

func dialMonitor(t *testing.T, path string) *qmp.Client {
	t.Helper()
	var client *qmp.Client
	waittest.Until(t, 20*time.Second, "the monitor", func() (ready bool) {
		var err error
		client, err = qmp.Dial(t.Context(), path)
		return err == nil
	})
	return client
}

func startTracer(t testing.TB, pid int) *exec.Cmd {
	t.Helper()
	cmd := exec.Command("/proc/self/exe", fmt.Sprint(pid))
	cmd.Env = append(os.Environ(), targetEnv+"=tracer")
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return cmd
}

func TestWith_EndsWithTheProcess(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	for range times(30) {
		tg := startTarget(t, 0)
		time.AfterFunc(time.Millisecond, func() { _ = unix.Kill(tg.pid(), unix.SIGKILL) })
		for {
			err := With(t.Context(), tg.pid(), func(th *Thread) error { _, err := th.Syscall(unix.SYS_GETPPID); return err })
			if errors.Is(err, ErrGone) {
				break
			}
			if err != nil {
				t.Fatalf("a process that is being killed: %v, want ErrGone", err)
			}
		}
		tg.kill()
	}
}

func TestWith_QEMU(t *testing.T) {
	mustrun.Need(t, mustrun.QEMU, mustrun.UFFD)
	monitor := filepath.Join(t.TempDir(), "q")
	cmd := exec.Command("qemu-system-x86_64", "-machine", "q35", "-nodefaults", "-display", "none", "-m", "32",
		"-qmp", "unix:"+monitor+",server=on,wait=off")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		cmd.Process.Kill()
		cmd.Wait()
	}()
	descriptors := func() int {
		entries, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", cmd.Process.Pid))
		if err != nil {
			t.Fatal(err)
		}
		return len(entries)
	}
	client := dialMonitor(t, monitor)
	defer client.Close()
	before := descriptors()
	for range times(200) {
		err := With(t.Context(), cmd.Process.Pid, func(th *Thread) error {
			fd, err := th.Syscall(unix.SYS_USERFAULTFD, unix.O_CLOEXEC|unix.O_NONBLOCK)
			if err != nil {
				return err
			}
			_, err = th.Syscall(unix.SYS_CLOSE, fd)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if after := descriptors(); after != before {
		t.Errorf("QEMU has %d descriptors after the calls, want %d as before", after, before)
	}
}

func BenchmarkWith(b *testing.B) {
	tg := startTarget(b, 0)
	for b.Loop() {
		getppid(b, tg.pid())
	}
}
