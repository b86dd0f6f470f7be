package pacer

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"time"
)

// runDelay measures the run-queue delay of processes: how long their threads are ready to run, but wait
// for a processor (Documentation/scheduler/sched-stats.rst).
//
// Concurrency: only one goroutine at a time may use it.
type runDelay struct {
	processes func() []int // returns their process IDs

	at      time.Time     // when the last look began
	cost    time.Duration // how long the last look took
	threads map[int]times // at the last look
}

// times is how long a thread has run since it was created, and how long it has waited for processors.
type times struct{ ran, waited time.Duration }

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
	now := map[int]times{}
	for _, pid := range d.processes() {
		for _, tid := range threads(pid) {
			t := threadTimes(pid, tid)
			now[tid] = t
			if before, known := d.threads[tid]; known && t.ran >= before.ran {
				l.starved = max(l.starved, float64(t.waited-before.waited)/float64(since))
				l.wanted += float64(t.ran-before.ran+t.waited-before.waited) / float64(since)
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

// threads returns the thread IDs of a process, or none if it has ended.
func threads(pid int) (tids []int) {
	entries, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	if err != nil {
		return nil
	}
	for _, e := range entries {
		var tid int
		if _, err := fmt.Sscan(e.Name(), &tid); err == nil {
			tids = append(tids, tid)
		}
	}
	return tids
}

// threadTimes returns the first two numbers of a thread's schedstat. They are 0 if the kernel does not count them.
func threadTimes(pid, tid int) (t times) {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/schedstat", pid, tid)) // the thread may have ended
	if _, err := fmt.Sscan(string(b), &t.ran, &t.waited); err != nil {
		return times{}
	}
	return t
}
