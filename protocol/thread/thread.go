// Package thread runs code that changes its thread of the operating system for good, as unshare(2) and setns(2) do.
package thread

import (
	"fmt"

	"golang.org/x/sys/unix"

	"fermata/internal/osthread"
)

// Throwaway runs do on a thread that ends when do returns. That is never the main thread.
func Throwaway(do func() error) error { return osthread.Throwaway(do) }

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
