package cputime

import (
	"os"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestSystem_AgreesWithTheKernelsOtherCount(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var used unix.Rusage
	for time.Duration(used.Stime.Nano()) < 5*Tick { // each call adds to it
		if err := unix.Getrusage(unix.RUSAGE_THREAD, &used); err != nil {
			t.Fatal(err)
		}
	}
	got, least := System(os.Getpid(), unix.Gettid()), time.Duration(used.Stime.Nano())-Tick
	if err := unix.Getrusage(unix.RUSAGE_THREAD, &used); err != nil {
		t.Fatal(err)
	}
	if most := time.Duration(used.Stime.Nano()); got < least || got > most || System(1<<30, 1) != 0 {
		t.Errorf("%s, want %s to %s, and nothing for a process that has ended", got, least, most)
	}
}
