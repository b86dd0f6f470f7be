// Package capture reads the surroundings of a job's command from this process, on the node.
package capture

import (
	"context"
	"maps"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/surroundings"
	"fermata/cmd/internal/tasks"
)

// ofSession are the variables that describe this node, or lead to something on it that a guest cannot reach.
var ofSession = surroundings.Names{"FERMATA_*", "HOSTNAME", "HOST", "DISPLAY", "XAUTHORITY", "KRB5CCNAME"}

func ofNode(name string) bool { return ofSession.Has(name) || tasks.Dropped(name) }

// ofBatchJob are the variables with which batch systems describe a job, and those that choose a number of threads.
var ofBatchJob = surroundings.Names{
	"SLURM_*", "SLURMD_NODENAME", "SRUN_*", "PBS_*", "NCPUS", "LSB_*", "LS_SUBCWD", "SGE_TASK_*", "SGE_O_WORKDIR",
	"JOB_ID", "JOB_NAME", "NSLOTS", "NHOSTS", "OMP_*", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS", "BLIS_NUM_THREADS",
	"NUMEXPR_NUM_THREADS", "JULIA_NUM_THREADS",
}

// Batch returns only the variables of the batch job, from a list like that of os.Environ.
func Batch(environ []string) surroundings.Surroundings {
	v := surroundings.Parse(environ)
	maps.DeleteFunc(v, func(name, _ string) bool { return !ofBatchJob.Has(name) || ofNode(name) })
	return surroundings.Surroundings{Inherited: v}
}

// Options are the flags of "apptainer exec" that concern the surroundings. All are optional.
type Options struct {
	Env      surroundings.Variables // of --env
	EnvFiles []string               // --env-file; later ones win
	CleanEnv bool
	Dir      string // --pwd; empty: the present directory
	// Notice reports what the capture ignores.
	Notice func(format string, args ...any)
}

// Apptainer returns what "apptainer exec" would give to its command, without the variables that lead to the node.
//
// The limits of memory and processes stay behind. Batch systems set them for all that runs on the node, and the size of
// the guest takes their place.
func Apptainer(ctx context.Context, o Options) (surroundings.Surroundings, error) {
	s, err := surroundings.Present(unix.RLIMIT_CORE, unix.RLIMIT_CPU, unix.RLIMIT_FSIZE, unix.RLIMIT_MEMLOCK,
		unix.RLIMIT_NOFILE, unix.RLIMIT_STACK)
	if err != nil {
		return s, err
	}
	if err := name(ctx, s.User); err != nil {
		return s, err
	}
	if s.Evaluated, err = o.overrides(ctx, os.Environ()); err != nil {
		return s, err
	}
	s.Inherited = o.inherited(s.Inherited)
	dir := filepath.Join("/", o.Dir)
	if o.Dir == "" {
		dir, err = os.Getwd()
	}
	s.Dir = surroundings.Text(dir)
	return s, err
}
