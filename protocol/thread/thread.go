// Package thread runs code that changes its thread of the operating system for good, as unshare(2) and setns(2) do.
package thread

import (
	"fmt"
	"runtime"

	"golang.org/x/sys/unix"
)

// Throwaway runs do on a thread that ends when do returns, unless do keeps it by calling runtime.UnlockOSThread.
//
// The runtime ends a thread if a goroutine returns while it is locked to it. The main thread is an exception: it would
// live on, and /proc/self shows its namespaces for the whole process. So do never gets that one.
func Throwaway(do func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			// While this goroutine holds the main thread, the next one runs on another thread.
			defer runtime.UnlockOSThread()
			done <- Throwaway(do)
			return
		}
		done <- do()
	}()
	return <-done
}

// InNetwork runs do in the network namespace that the descriptor ns refers to. The sockets and processes that do
// creates belong to that namespace (clone(2)), but the goroutines that it starts do not.
func InNetwork(ns int, do func() error) error {
	return Throwaway(func() error {
		if err := unix.Setns(ns, unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("enter network namespace: %w", err)
		}
		return do()
	})
}
