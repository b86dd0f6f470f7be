package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"fermata/experiments/result"
	"fermata/protocol/wait"
)

// watchMemory raises the job's figures of memory until stop is called.
func (a *arm) watchMemory(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		for wait.For(ctx, 250*time.Millisecond) == nil {
			for i, figure := range []int{firstNodePSS, otherNodePSS} {
				pss, alone := a.memoryOn(nodes[i])
				a.got[figure], a.got[figure+1] = max(a.got[figure], pss), max(a.got[figure+1], alone)
			}
		}
	})
	return func() { cancel(); watching.Wait() }
}

// memoryOn returns the MiB of Fermata's processes on a node, which runs only one job. An installation's daemons are not
// among them. Shared memory is that of guests, except in the installation, which has its programs on a tmpfs.
func (a *arm) memoryOn(node string) (pss, alone float64) {
	programs := map[string]float64{}
	for pid, line := range a.Processes(node) {
		program, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid)) // a process that has ended counts for nothing
		if !strings.HasSuffix(program, "/fermata") && !strings.HasPrefix(line, "srun ") {
			continue
		}
		anonymous, _ := result.MemoryMiB(pid, "RssAnon")
		mapped, _ := result.MemoryMiB(pid, "RssFile")
		shared, _ := result.MemoryMiB(pid, "RssShmem")
		rollup, _ := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
		if pss += mibOf(rollup, "Pss"); a.Rootless() {
			pss, shared = pss-mibOf(rollup, "Pss_Shmem"), 0
		}
		alone += anonymous
		programs[program] = max(programs[program], mapped+shared)
	}
	for _, mib := range programs {
		alone += mib
	}
	return pss, alone
}

// mibOf returns a field of smaps_rollup (proc_pid_smaps(5)), or 0.
func mibOf(rollup []byte, field string) (mib float64) {
	_, rest, _ := strings.Cut(string(rollup), "\n"+field+":")
	_, _ = fmt.Sscan(rest, &mib) // the process may have ended
	return mib / 1024
}
