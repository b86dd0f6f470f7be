package process

import (
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/plan"
)

// signalled is what a shell adds to the number of a signal, to make it an exit status.
const signalled = 128

// NoMemory is the remark on an Ending that has LackedMemory.
const NoMemory = "the guest's kernel has killed a process for lack of memory"

// Ending is how a process has ended.
type Ending struct {
	Status int         // as a shell reports it
	Signal unix.Signal // 0: none has ended it
	// LackedMemory says that it has failed, and that meanwhile the kernel has killed some process, such as its child.
	LackedMemory bool
}

// String completes a sentence that begins with the name of the program.
func (e Ending) String() string {
	said := fmt.Sprint(plan.Ended, e.Status)
	if e.Signal != 0 {
		said += fmt.Sprintf(" (%s)", e.Signal)
	}
	if e.LackedMemory {
		said += "; " + NoMemory
	}
	return said
}

// memoryKills counts the processes that the kernel has killed for lack of memory (oom_kill, since Linux 4.13).
func memoryKills() (n int) {
	all, _ := os.ReadFile("/proc/vmstat") // without it, only a remark is lost
	_, rest, _ := strings.Cut(string(all), "\noom_kill ")
	_, _ = fmt.Sscan(rest, &n)
	return n
}
