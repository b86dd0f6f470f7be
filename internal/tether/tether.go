// Package tether makes the children of a process end with it, even if it is killed. That needs no privilege.
//
// The kernel sends the signal of PR_SET_PDEATHSIG (prctl(2)) when the thread that has started the child ends, and Go
// ends threads whenever a goroutine returns while it is locked to one. So each child has a thread of its own.
package tether

import (
	"errors"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// Variable holds the PID of the process that tethers its children. They need it only for Renew.
const Variable = "FERMATA_HELPER_TETHER"

// Set says whether the children that this process starts through this package from now on are tethered.
func Set(on bool) {
	if on {
		_ = os.Setenv(Variable, strconv.Itoa(os.Getpid())) // fails only for a zero byte
	} else {
		_ = os.Unsetenv(Variable) // cannot fail
	}
}

func enabledIn(pid int) bool { return os.Getenv(Variable) == strconv.Itoa(pid) }

// Start calls start, which starts a child with the attributes attr, and does not reap it unless it fails.
func Start(attr *syscall.SysProcAttr, start func() (pid int, err error)) error {
	if !enabledIn(os.Getpid()) {
		_, err := start()
		return err
	}
	attr.Pdeathsig = syscall.SIGKILL
	started := make(chan error)
	go func() { // ends with the child
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		pid, err := start()
		if err != nil {
			started <- err
			return
		}
		pidfd, err := unix.PidfdOpen(pid, 0)
		started <- nil
		if err == nil {
			defer unix.Close(pidfd)
			// waitid(2) would also return when the child stops for this process as its tracer.
			for err = unix.EINTR; errors.Is(err, unix.EINTR); {
				_, err = unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, -1)
			}
		}
		if err != nil {
			select {} // the child may live, so its thread must
		}
	}()
	return <-started
}

// StartCommand is cmd.Start for a command that has a SysProcAttr.
func StartCommand(cmd *exec.Cmd) error {
	return Start(cmd.SysProcAttr, func() (int, error) {
		if err := cmd.Start(); err != nil {
			return 0, err
		}
		return cmd.Process.Pid, nil
	})
}

// Renew must be called by a child after it has changed its user or group, because that cuts its tether.
func Renew() error {
	if os.Getenv(Variable) == "" {
		return nil
	}
	renewed := make(chan error)
	go func() {
		runtime.LockOSThread() // for good: the setting ends with its thread
		renewed <- os.NewSyscallError("prctl", unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0))
		select {}
	}()
	if err := <-renewed; err != nil || enabledIn(os.Getppid()) {
		return err
	}
	return errors.New("the process that has started this one has ended")
}
