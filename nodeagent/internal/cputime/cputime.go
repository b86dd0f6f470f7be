// Package cputime reads how the kernel has scheduled threads. All times are 0 for a thread that has ended, or if the
// kernel does not count them.
package cputime

import (
	"fmt"
	"os"
	"time"

	"github.com/prometheus/procfs"
)

// Times says how long threads have run since they were created, and how long they have waited for a processor
// (Documentation/scheduler/sched-stats.rst).
type Times struct{ Ran, Waited time.Duration }

// Threads returns the times of a process's threads, by their IDs.
func Threads(pid int) map[int]Times {
	all := map[int]Times{}
	entries, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid)) // the process may have ended
	for _, e := range entries {
		var tid int
		var t Times
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%s/schedstat", pid, e.Name()))
		if _, err := fmt.Sscan(e.Name()+" "+string(text), &tid, &t.Ran, &t.Waited); err == nil {
			all[tid] = t
		}
	}
	return all
}

// Process returns the sum for the threads that a process has now.
func Process(pid int) (sum Times) {
	for _, t := range Threads(pid) {
		sum.Ran, sum.Waited = sum.Ran+t.Ran, sum.Waited+t.Waited
	}
	return sum
}

// Tick is the unit of System on x86-64.
const Tick = 10 * time.Millisecond

// System returns how long a thread has been in the kernel.
func System(pid, tid int) time.Duration {
	process, err := procfs.NewProc(pid)
	if err == nil {
		process, err = process.Thread(tid)
	}
	if err != nil {
		return 0
	}
	stat, _ := process.Stat() // the thread may have ended
	return time.Duration(stat.STime) * Tick
}
