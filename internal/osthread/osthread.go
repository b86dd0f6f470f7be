// Package osthread runs code on a thread of the operating system that can end.
package osthread

import (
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
