package lab

import (
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"fermata/protocol/thread"
)

// namespaceMark is an environment variable that marks the process as running in the lab's
// network namespace. EnterNamespace sets it.
const namespaceMark = "FERMATA_LAB_NAMESPACE"

// Privileged reports whether a lab of this process would have network namespaces. Root's always does, or fails.
func Privileged() bool {
	return os.Geteuid() == 0 || inOwnNamespace() ||
		thread.Throwaway(func() error { return unix.Unshare(unix.CLONE_NEWNET) }) == nil
}

// EnterNamespace moves the process to a new network namespace. To do so, it executes the
// program again, so it returns only on error. In the new process, it returns nil at once.
//
// A Go program has many threads, but unshare(2) moves only one. execve(2) ends the others
// and keeps the namespace of the calling thread.
func EnterNamespace() error {
	if inOwnNamespace() {
		return nil
	}
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find the fermata binary: %w", err)
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("create a network namespace, which needs root: %w", err)
	}
	return fmt.Errorf("execute %s: %w", exe, unix.Exec(exe, os.Args, append(os.Environ(), namespaceMark+"=1")))
}
