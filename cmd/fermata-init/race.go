//go:build race

package main

import (
	"os"
	"runtime"
	"time"
)

// With the race detector, a process ends after a report, because nobody reads the log of a daemon in a guest. The
// variable GORACE does not achieve that there.
func init() {
	go func() {
		for range time.Tick(100 * time.Millisecond) {
			if runtime.RaceErrors() > 0 {
				os.Exit(66) // the detector's own status
			}
		}
	}()
}
