package outage

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// PendingReads returns the paths of the files for whose content threads of a process are waiting. A key stays the
// same as long as its call lasts. PendingReads touches neither the files nor the process, so it works while they hang.
//
// Source: proc_pid_syscall(5). It needs the permission to trace the process, and finds nothing without it.
func PendingReads(pid int) map[string]string {
	reads := map[string]string{}
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/syscall", pid)) // the pattern is valid
	for _, thread := range threads {
		call, _ := os.ReadFile(thread) // the thread may have ended
		var number, fd int64
		if _, err := fmt.Sscan(string(call), &number, &fd); err != nil { // it runs
			continue
		}
		if number != unix.SYS_PREAD64 && number != unix.SYS_PREADV && number != unix.SYS_PREADV2 {
			continue
		}
		if path, err := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd)); err == nil {
			reads[thread+" "+string(call)] = path
		}
	}
	return reads
}
