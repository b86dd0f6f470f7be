package descriptor_test

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait/waittest"
	"fermata/vmm/descriptor"
)

func flags(t *testing.T, f *os.File, command int) (set int) {
	t.Helper()
	if err := descriptor.With(f, func(fd int) (err error) {
		set, err = unix.FcntlInt(uintptr(fd), command, 0)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	return set
}

func TestCopyFile_IsTheSameOpenFile(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	again, err := descriptor.CopyFile(w)
	if err != nil {
		t.Fatal(err)
	}
	if flags(t, again, unix.F_GETFD)&unix.FD_CLOEXEC == 0 {
		t.Error("the copy is not close-on-exec")
	}
	if flags(t, w, unix.F_GETFL)&unix.O_NONBLOCK == 0 {
		t.Error("the original was switched to blocking mode")
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := again.WriteString("still open"); err != nil {
		t.Error(err)
	}
	if err := again.Close(); err != nil {
		t.Error(err)
	}
	if got, err := io.ReadAll(r); string(got) != "still open" || err != nil {
		t.Errorf("read %q, %v, want %q", got, err, "still open")
	}
	if _, err := descriptor.CopyFile(w); err == nil {
		t.Error("copying a closed file returned no error")
	}
}

// TestReadable_DeadlineHasPassed: a signal may interrupt the wait so late that no time is left.
func TestReadable_DeadlineHasPassed(t *testing.T) {
	pidfd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pidfd)
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		if ended, err := descriptor.Readable(pidfd, -time.Hour); ended || err != nil {
			t.Errorf("Readable = %v, %v for a process that runs", ended, err)
		}
	}()
	select {
	case <-returned:
	case <-time.After(20 * time.Second):
		t.Fatal("Readable waits although its deadline has passed")
	}
}

// TestReadable_ContinuesAfterASignal interrupts the wait and then ends the process.
func TestReadable_ContinuesAfterASignal(t *testing.T) {
	pidfd := -1
	child := exec.CommandContext(t.Context(), "sleep", "60")
	child.SysProcAttr = &syscall.SysProcAttr{PidFD: &pidfd}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pidfd)
	thread, result := make(chan int, 1), make(chan string, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		thread <- unix.Gettid()
		ended, err := descriptor.Readable(pidfd, time.Minute)
		result <- fmt.Sprint(ended, err)
	}()
	tid := <-thread
	// The file contains "running" while the thread handles the signal (proc_pid_syscall(5)).
	awaitPoll := func() {
		waittest.Until(t, 20*time.Second, "Readable waits or returns", func() bool {
			call, err := os.ReadFile(fmt.Sprintf("/proc/self/task/%d/syscall", tid))
			return err == nil && strings.HasPrefix(string(call), fmt.Sprintf("%d ", unix.SYS_PPOLL)) || len(result) > 0
		})
	}
	awaitPoll()
	if err := unix.Tgkill(os.Getpid(), tid, unix.SIGURG); err != nil { // the Go runtime ignores it
		t.Fatal(err)
	}
	awaitPoll()
	if err := child.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	if got := <-result; got != "true <nil>" {
		t.Errorf("Readable = %s, want true", got)
	}
	_ = child.Wait() // it was killed
}
