package batch

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/jobscript"
	"fermata/cmd/internal/share"
	"fermata/cmd/internal/surroundings"
	"fermata/cmd/internal/surroundings/capture"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

const apptainerText = `Run a command in a container as "apptainer exec" does, but with checkpoints.
When the job is requeued, the command continues where it was. Each node of the
job gets one guest, and the command starts in the first. Its srun and mpirun
reach the others.

The command runs as you, with your environment, limits and standard input. It
sees the current directory, your home, the site's directories and each --bind at
their own paths. What it writes there stays in the checkpoints until it ends,
and is then delivered. After each checkpoint, .fermata-KEY has a copy to look
at. To get the results of a job that will not be continued, run the same line in
a new job, with its --key and --deliver.

Flags come before IMAGE. Under Slurm, PBS and LSF, the job's ID and nodes are
found by themselves. Under another batch system, give --job, and with several
nodes --nodes and --launcher.

Before the job's time is over, and on SIGUSR1 or SIGTERM, a last checkpoint is
taken. --at-walltime says whether the job is then requeued, or ends with status
75, or ignores the limit. Otherwise the status is that of the command.

Without a batch system, the command runs on this machine, with all processors
and half of the memory. Ctrl-C saves it, and the same command line in the same
directory continues it.

` + ownText

// bindVariables stand for --bind.
var bindVariables = []string{"SINGULARITY_BINDPATH", "SINGULARITY_BIND", "APPTAINER_BINDPATH", "APPTAINER_BIND"}

// apptainer is what "fermata run" has beyond the other commands that run a job.
type apptainer struct {
	capture.Options
	env    []string // each --env as it was typed
	noHome bool
}

func newApptainerCommand(o *verb.Operator) *cobra.Command {
	r := runner{env: o.Env, op: o, apptainer: &apptainer{}}
	var other otherSystem
	c := &cobra.Command{
		Use:   "run IMAGE COMMAND...",
		Short: "Run a job's script in a container, with checkpoints",
		Long:  apptainerText,
		Example: `  fermata run solver.sif ./job.sh
  fermata run --bind /scratch/$USER --bind /apps::ro solver.sif srun ./solve
  fermata run --key 4711 --deliver solver.sif ./job.sh`,
		Args: r.takeImageAndCommand,
		RunE: func(c *cobra.Command, _ []string) error {
			for _, name := range []string{"APPTAINER_APP", "APPTAINER_APPNAME", "SINGULARITY_APP", "SINGULARITY_APPNAME"} {
				r.script.container.App = cmp.Or(r.script.container.App, o.Env.Getenv(name))
			}
			if o.Env.Getenv("SLURM_JOB_ID") != "" && !c.Flags().Changed("job") {
				for _, name := range []string{"nodes", "launcher", "requeue", "time"} {
					if c.Flags().Changed(name) {
						return app.Usagef("--%s is for other batch systems; under Slurm, give it to sbatch", name)
					}
				}
				return r.runInSlurm(c, 0)
			}
			if other.key = r.request.Key; r.isLocal(other) {
				return r.runLocally(c, other)
			}
			if err := other.detect(c, o.Env.Getenv); err != nil {
				return err
			}
			return r.runInOther(c.Context(), other)
		},
	}
	f := c.Flags()
	f.SetInterspersed(false)
	r.addFlags(c)
	other.addFlags(c)
	f.StringVar(&other.job, "job", "", "`ID` of the job (default: the batch system's)")
	f.StringVar(&r.request.Key, "key", "", "`NAME` of its cluster (default: the ID)")
	f.StringArrayVar(&r.apptainer.env, "env", nil, "`NAME=VALUE` of variables for the command")
	f.StringSliceVar(&r.apptainer.EnvFiles, "env-file", nil, "`FILE` with such variables")
	f.BoolVarP(&r.apptainer.CleanEnv, "cleanenv", "e", false, "do not pass your environment on")
	f.StringVar(&r.apptainer.Dir, "pwd", "", "`DIRECTORY` in which the command starts")
	f.StringVar(&r.apptainer.Dir, "cwd", "", "the same as --pwd `DIRECTORY`")
	f.BoolVar(&r.apptainer.noHome, "no-home", false, "do not bind your home")
	addForeignFlags(f)
	return c
}

func (r *runner) takeImageAndCommand(c *cobra.Command, args []string) error {
	if err := refuseForeignFlags(c); err != nil {
		return err
	}
	if len(args) > 1 && args[1] == "--" {
		args = slices.Delete(args, 1, 2)
	}
	if len(args) < 2 || args[1] == "" {
		return verb.Names("IMAGE", "COMMAND")(c, args[:min(len(args), 1)])
	}
	s := &r.script
	s.container.Image, s.Command, s.WorkDir = args[0], args[1:], jobscript.Unstaged
	s.again = func(key string) string { return lineWithKey(c, key, args[:1], s.Command) }
	return nil
}

// words returns the flags that tell two commands of a batch script apart. a may be nil.
func (a *apptainer) words() []string {
	if a == nil {
		return nil
	}
	return slices.Concat(a.env, a.EnvFiles, []string{a.Dir})
}

// parseEnv reads the values of --env. Apptainer's rules for commas and quotes are pflag's.
func parseEnv(words []string) (surroundings.Variables, error) {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	typed := flags.StringToString("env", nil, "")
	for _, word := range words {
		if err := flags.Lookup("env").Value.Set(word); err != nil {
			return nil, fault.Wrap(fault.Invalid, err, "--env %q", word)
		}
	}
	return *typed, nil
}

// surround gives the script this process's surroundings, and returns the binds that come before those of the user.
func (a *apptainer) surround(ctx context.Context, op *verb.Operator, s *script) (binds []share.Bind, err error) {
	a.Notice = op.Env.Notice
	if a.Env, err = parseEnv(a.env); err != nil {
		return nil, err
	}
	if s.Surroundings, err = capture.Apptainer(ctx, a.Options); err != nil {
		return nil, err
	}
	user := s.Surroundings.User
	if home := op.Env.Getenv("HOME"); path.IsAbs(home) {
		user.Home = surroundings.Text(home)
	}
	ofSite, err := callerOf(op).SiteBinds()
	if err != nil {
		return nil, err
	}
	if home := path.Clean(string(user.Home)); !a.noHome && path.IsAbs(home) && home != "/" {
		ofSite = append(ofSite, share.Bind{Source: home, At: home})
	}
	for _, b := range ofSite {
		if _, err := os.Stat(b.Source); err != nil { // as Apptainer does
			op.Env.Notice("not binding %s: %v", text.Shown(b.Source), errors.Unwrap(err))
		} else {
			binds = append(binds, b)
		}
	}
	for _, name := range bindVariables {
		more, err := share.ParseBinds(op.Env.Getenv(name), s.HostDir)
		if err != nil {
			return nil, fault.Wrap(fault.Invalid, err, "%s", name)
		}
		binds = append(binds, more...)
	}
	return binds, nil
}
