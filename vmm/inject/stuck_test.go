package inject

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

func init() {
	if os.Getenv(targetEnv) == "stuck" {
		runtime.LockOSThread() // only here is the goroutine certain to be on the main thread
	}
}

// beStuck lets the main thread hang in the kernel until the standard input ends, as if it waited for a disk. The parent
// of a vfork waits for its child, and only a fatal signal ends that wait (wait_for_vfork_done in kernel/fork.c).
func beStuck() {
	child, _, errno := unix.RawSyscall(unix.SYS_CLONE, unix.CLONE_VFORK|uintptr(unix.SIGCHLD), 0, 0)
	if errno == 0 && child == 0 {
		_, _, _ = unix.RawSyscall(unix.SYS_READ, 0, 0, 1) // no data comes, so it needs no buffer
	}
	_, _, _ = unix.RawSyscall(unix.SYS_EXIT_GROUP, uintptr(errno), 0, 0)
}

// traceOnce injects a call, says how that went, and lives on until its standard input ends.
func traceOnce() {
	pid, _ := strconv.Atoi(os.Args[1])
	fmt.Println(With(bg, pid, func(t *Thread) error { _, err := t.Syscall(unix.SYS_GETPPID); return err }))
	_, _ = io.Copy(io.Discard, os.Stdin)
	os.Exit(0)
}

// startAs starts the test binary in a role. It lives until its input is closed, or the test ends.
func startAs(t *testing.T, role string, args ...string) (pid int, in io.Closer, out io.Reader) {
	t.Helper()
	cmd := exec.Command("/proc/self/exe", args...)
	// With one processor, a goroutine runs on the thread of the one that waits for it: here, on the main thread.
	cmd.Env, cmd.Stderr = append(os.Environ(), targetEnv+"="+role, "GOMAXPROCS=1"), os.Stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _, _ = in.Close(), cmd.Process.Kill(), cmd.Wait() })
	return cmd.Process.Pid, in, out
}

func awaitUntraced(t *testing.T, pid int) {
	t.Helper()
	waittest.Until(t, 20*time.Second, "the tracer to let go", func() bool {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		return strings.Contains(string(status), "TracerPid:\t0\n")
	})
}

func TestWith_LetsGoOfAThreadThatStopsTooLate(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	pid, wake, _ := startAs(t, "stuck")
	waittest.Until(t, 20*time.Second, "the main thread to hang", func() bool {
		call, _ := os.ReadFile(fmt.Sprintf("/proc/%d/syscall", pid))
		return strings.HasPrefix(string(call), fmt.Sprintf("%d %#x ", unix.SYS_CLONE, unix.CLONE_VFORK|int(unix.SIGCHLD)))
	})
	_, _, said := startAs(t, "once", strconv.Itoa(pid))
	if line, err := bufio.NewReader(said).ReadString('\n'); line != "<nil>\n" {
		t.Fatalf("the call through another thread: %q, %v", line, err)
	}
	if err := wake.Close(); err != nil {
		t.Fatal(err)
	}
	awaitState(t, pid, "Z") // it has gone on, and has not stopped for its tracer
}

func TestWith_LetsGoOfAThreadThatIsKilled(t *testing.T) {
	mustrun.Need(t, mustrun.UFFD)
	tg := startTarget(t, 0)
	err := With(t.Context(), tg.pid(), func(th *Thread) error {
		if err := unix.Kill(tg.pid(), unix.SIGKILL); err != nil {
			return err
		}
		_, err := th.Syscall(unix.SYS_GETPPID)
		return err
	})
	if !errors.Is(err, ErrGone) {
		t.Errorf("%v, want ErrGone", err)
	}
	awaitUntraced(t, tg.pid()) // or else its parent could not reap it, if that is another process
}
