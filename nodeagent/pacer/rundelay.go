package pacer

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"time"

	"fermata/nodeagent/internal/cputime"
)

// runDelay measures the run-queue delay of processes: how long their threads are ready to run, but wait
// for a processor (Documentation/scheduler/sched-stats.rst).
//
// Concurrency: only one goroutine at a time may use it.
type runDelay struct {
	processes func() []int // returns their process IDs

	at      time.Time             // when the last look began
	cost    time.Duration         // how long the last look took
	threads map[int]cputime.Times // at the last look
}

// load is what happened between two looks.
type load struct {
	starved float64 // share of the time during which the most delayed thread waited for a processor
	wanted  float64 // processors that all threads have used or waited for
	others  int     // threads of the whole node that were ready to run at the end, apart from the one that looked
}

const (
	// lookEvery is the shortest time between two looks. Within less, a thread that waits for one
	// time slice would count as starved.
	lookEvery = 10 * time.Millisecond
	// lookCost is the share of time that looks may take on a node with many threads.
	lookCost = 0.01
)

// measure returns the load since the last look. ok is false if it is too early for another look.
func (d *runDelay) measure() (l load, ok bool) {
	begun := time.Now()
	since := begun.Sub(d.at)
	if since < max(lookEvery, time.Duration(float64(d.cost)/lookCost)) {
		return l, false
	}
	now := map[int]cputime.Times{}
	for _, pid := range d.processes() {
		for tid, t := range cputime.Threads(pid) {
			now[tid] = t
			if before, known := d.threads[tid]; known && t.Ran >= before.Ran {
				l.starved = max(l.starved, float64(t.Waited-before.Waited)/float64(since))
				l.wanted += float64(t.Ran-before.Ran+t.Waited-before.Waited) / float64(since)
			}
		}
	}
	l.others = runnable() - 1
	d.at, d.threads, d.cost = begun, now, time.Since(begun)
	return l, true
}

// onlineProcessors counts the lines cpu0, cpu1 and so on of proc_stat(5).
func onlineProcessors() int {
	b, _ := os.ReadFile("/proc/stat")
	return max(bytes.Count(b, []byte("\ncpu")), runtime.NumCPU())
}

// runnable returns the number of threads that run or are ready to (proc_loadavg(5)), or 0 if that is unknown.
func runnable() (n int) {
	b, _ := os.ReadFile("/proc/loadavg")
	var average float64
	_, _ = fmt.Sscanf(string(b), "%f %f %f %d/", &average, &average, &average, &n)
	return n
}
