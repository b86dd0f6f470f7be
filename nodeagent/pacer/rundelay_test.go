package pacer

import (
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestRunDelay_SharedProcessor has two threads share one processor: each waits for half
// of its time.
func TestRunDelay_SharedProcessor(t *testing.T) {
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(0, &set); err != nil {
		t.Fatal(err)
	}
	first := 0
	for !set.IsSet(first) {
		first++
	}
	set.Zero()
	set.Set(first)
	var stop atomic.Bool
	var busy sync.WaitGroup
	for range 2 {
		busy.Go(func() {
			runtime.LockOSThread() // the thread ends with its goroutine, so nobody inherits its processor
			if err := unix.SchedSetaffinity(0, &set); err != nil {
				t.Error(err)
			}
			for !stop.Load() {
			}
		})
	}
	defer busy.Wait()
	defer stop.Store(true)
	d := runDelay{processes: func() []int { return []int{os.Getpid()} }}
	for begun := time.Now(); time.Since(begun) < 30*time.Second; runtime.Gosched() {
		if l, ok := d.measure(); ok && l.starved > starvedShare && l.starved <= 1.1 && l.wanted > 1 && l.others >= 2 {
			return
		}
	}
	t.Error("two threads that shared a processor were never seen to wait")
}

func TestRunDelay_ProcessThatHasEnded(t *testing.T) {
	d := runDelay{processes: func() []int { return []int{1 << 30} }}
	if l, ok := d.measure(); !ok || l.starved != 0 || l.wanted != 0 {
		t.Errorf("load = %+v, %v, want nobody", l, ok)
	}
	if _, ok := d.measure(); ok {
		t.Error("looked twice at once")
	}
}
