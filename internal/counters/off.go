//go:build !counters

// Package counters saves the coverage counters of a process that may never exit in an orderly way. It does nothing
// without the build tag counters, which needs "go build -cover -covermode=atomic".
package counters

// Keep saves the counters several times a second, for the rest of the process's life.
func Keep() {}

// Save saves them now.
func Save() {}
