// Package descriptortest lets a test run out of file descriptors.
package descriptortest

import (
	"testing"

	"golang.org/x/sys/unix"
)

// Exhausted calls f while the process can open no file. No other test may run meanwhile.
func Exhausted(t testing.TB, f func()) {
	t.Helper()
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	set := func(l unix.Rlimit) {
		if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &l); err != nil {
			t.Fatal(err)
		}
	}
	set(unix.Rlimit{Max: limit.Max})
	defer set(limit)
	f()
}
