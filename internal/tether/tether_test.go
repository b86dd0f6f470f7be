package tether

import (
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fermata/protocol/wait/waittest"
)

func init() { runtime.LockOSThread() } // Go never ends the main thread, so no test may run on it

func TestStart_TheChildOutlivesTheCallersThread(t *testing.T) {
	Set(true)
	defer Set(false)
	cmd := exec.Command("sleep", "60")
	cmd.SysProcAttr = &syscall.SysProcAttr{}
	started := make(chan error)
	var thread int
	go func() {
		runtime.LockOSThread()
		thread = unix.Gettid()
		started <- StartCommand(cmd)
	}()
	if err := <-started; err != nil {
		t.Fatal(err)
	}
	waittest.Until(t, time.Minute, "the end of the thread", func() bool {
		_, err := os.Stat("/proc/self/task/" + strconv.Itoa(thread))
		return err != nil
	})
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Error(err)
	}
	if err := cmd.Wait(); err == nil || err.Error() != "signal: terminated" {
		t.Errorf("the child has ended with %v, want it to live until SIGTERM", err)
	}
}
