// Package softlimit frees daemons from the soft limits of resources (getrlimit(2)) that they inherit from a user's
// shell. Slurm passes those of the login node on to a job. They are meant for one program, not for the machine in which
// all programs of the job run.
package softlimit

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// Lift raises the soft limits of this process, and so of its later children, to the hard ones.
func Lift() {
	for _, resource := range []int{
		unix.RLIMIT_AS, unix.RLIMIT_CPU, unix.RLIMIT_DATA, unix.RLIMIT_FSIZE, unix.RLIMIT_MEMLOCK, unix.RLIMIT_NOFILE,
		unix.RLIMIT_NPROC,
	} {
		var limit unix.Rlimit
		if unix.Getrlimit(resource, &limit) == nil {
			limit.Cur = limit.Max
			_ = unix.Setrlimit(resource, &limit) // then it stays as it is
		}
	}
}

// Hard describes those hard limits of this process that a guest or a checkpoint may reach after hours.
func Hard() (found []string) {
	for _, l := range []struct {
		resource int
		unit     uint64
		format   string
	}{
		{unix.RLIMIT_CPU, 1, "%d s of processor time for each process (ulimit -H -t)"},
		{unix.RLIMIT_FSIZE, 1 << 20, "%d MiB for each file (ulimit -H -f)"},
		{unix.RLIMIT_AS, 1 << 20, "%d MiB of address space for each process (ulimit -H -v)"},
		{unix.RLIMIT_DATA, 1 << 20, "%d MiB of data for each process (ulimit -H -d)"},
	} {
		var limit unix.Rlimit
		if unix.Getrlimit(l.resource, &limit) == nil && limit.Max != unix.RLIM_INFINITY {
			found = append(found, fmt.Sprintf(l.format, limit.Max/l.unit))
		}
	}
	return found
}
