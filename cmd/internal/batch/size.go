package batch

import (
	"context"
	"slices"
	"strings"
	"syscall"
	"time"

	"fermata/cmd/internal/allocation"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/slurm"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
	"fermata/protocol/wait"
)

// roomPatience is how long an agent may take to say how much memory it has for guests. It looks once a second.
const roomPatience = 5 * time.Second

// grantOf returns what the guests of a Slurm job can have.
func (r *runner) grantOf(ctx context.Context, job slurm.Job) allocation.Job {
	var grant slurm.Grant
	err := r.patiently(ctx, func(ctx context.Context) (err error) {
		grant, err = job.Grant(ctx)
		return err
	})
	if err != nil {
		r.env.Notice("taking the size of the job from its environment: %v", err)
	}
	if !grant.AllMemory || r.own.home != "" { // see useHome
		return grant.Job
	}
	ctx, cancel := context.WithTimeout(ctx, roomPatience)
	defer cancel()
	var room uint64 // without an answer, the memory is unknown
	_ = wait.Until(ctx, 50*time.Millisecond, func() (_ bool, err error) {
		room, err = remote.JobsDir(r.env.Getenv).Room()
		return err == nil, nil
	})
	return grant.Within(room)
}

// containerSpec returns the specification that the flags for a container stand for.
func (r *runner) containerSpec() (*spec.Spec, error) {
	first, flags := r.firstAllocation(), r.script.container
	larger := func(s allocation.Share) bool { return s.MemoryBytes > first.MemoryBytes }
	switch {
	case flags.Memory != "" || r.requeued:
	case first.MemoryBytes == 0 && first.CPUs > 0:
		r.env.Notice("the job's memory is unknown, so each guest gets 1 GiB; ask with sbatch --mem, or give --memory")
	case slices.ContainsFunc(first.Shares, larger):
		r.env.Notice("the guests differ in memory, as their nodes do, so a requeued job waits for nodes that hold them")
	}
	s, err := flags.SpecFor(first)
	if err != nil && flags.Memory == "" && r.own.home != "" {
		flags.Memory = "1GiB"
		if _, other := flags.SpecFor(first); other == nil { // so the size is to blame, which the user has not given
			return nil, fault.WithHint(fault.New(fault.Invalid, "the job's %d MiB on a node leave no room for a "+
				"container beside QEMU and the job's own daemons", r.own.granted().MemoryBytes>>20),
				"ask for 700 MiB or more, as with sbatch --mem")
		}
	}
	return s, err
}

// explainStatus adds to the exit status of a job what a shell would not know.
func (r *runner) explainStatus(status int) {
	const illegalInstruction = 128 + int(syscall.SIGILL)
	if status != illegalInstruction || strings.HasPrefix(strings.ToLower(r.script.container.CPU), spec.HostCPU) {
		return
	}
	remedy := "--cpu host"
	if r.script.specFile != "" {
		remedy = "cpu: host in the specification"
	}
	r.env.Notice("status %d stands for an illegal instruction, which the guests' CPU model may lack; without KVM, the "+
		"default has no AVX; %s gives all that the nodes have", status, remedy)
}
