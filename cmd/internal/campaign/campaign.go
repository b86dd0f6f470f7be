// Package campaign holds the commands that run many trials with faults from one checkpoint. The work is done below it:
//
//	scenario   the file, its mistakes, and the plans that are drawn from it
//	engine     the campaign's clusters, and the order of its trials
//	trial      one trial on a running cluster
//	suite      what a run of a user's tests has shown
//	harness    the test commands and assertions of a harness for Antithesis
//	verdict    what a trial has shown, without I/O
//	search     shrinking, bisection, rare states and crash states, without I/O
//	blockowner the files to which lost writes belong
//	origin     the files and images to which results belong
//	outcome    what trials have found
//	results    the directory that keeps it
//	report     JUnit XML and the page
package campaign

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/campaign/engine"
	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/trial"
	"fermata/cmd/internal/container"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/lab/control"
	"fermata/cmd/internal/progress"
	"fermata/cmd/internal/publish/keeper"
	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
	"fermata/internal/yamlwalk"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

// The exit statuses of verdicts. They leave room for more classes of errors.
const exitFailed, exitInconclusive = 20, 21

// operator has what the commands of this package share.
type operator struct{ *verb.Operator }

// Command returns "fermata campaign".
func Command(op *verb.Operator) *cobra.Command {
	o := operator{op}
	c := verb.Group("campaign", "Try many faults from the same instant of a cluster",
		newCheckCommand(o), newRunCommand(o), newExploreCommand(o), newCrashesCommand(o), newRepeatCommand(o),
		newShrinkCommand(o), newBisectCommand(o), newCleanCommand(o))
	c.Long = fileHelp
	return c
}

// status returns the error that gives a command the exit status of a verdict.
func status(v outcome.Verdict) error {
	switch v {
	case outcome.Pass:
		return nil
	case outcome.Fail:
		return app.Status(exitFailed)
	}
	return app.Status(exitInconclusive)
}

// call connects to the coordinator for work. do begins its errors.
func (o operator) call(ctx context.Context, do string, f *scenario.File, work func(engine.Config) error) error {
	if err := control.Provide(ctx, o.Operator); err != nil {
		return err
	}
	target, err := o.Remote.Resolve(o.Env.Getenv)
	if err != nil {
		return verb.Attempt(do, err)
	}
	conn, err := remote.Dial(ctx, target)
	if err != nil {
		return verb.Attempt(do, app.Cause(ctx, err))
	}
	m := newMeter(o.Env, o.Progress)
	err = work(engine.Config{
		Operator: conn, File: f, Env: o.hostEnv(), Observer: m, Resolve: o.resolve, Coordinators: target.Addresses,
		PortsOf: keeper.Recorded,
		Adapt:   func(s *spec.Spec) error { return control.Fit(o.Operator, s) },
	})
	m.close()
	if err != nil && errors.Is(context.Cause(ctx), app.ErrInterrupted) {
		if errors.Is(err, trial.ErrNotCleared) {
			o.Env.Notice("warning: %s", text.Shown(text.OneLine(err)))
		}
		err = app.ErrInterrupted
	}
	return errors.Join(o.listed(do, err), conn.Close())
}

// resolve draws no bars, because the meter has the terminal.
func (o operator) resolve(ctx context.Context, s *spec.Spec) (kernels []string, _ error) {
	quiet := container.Caller{Env: o.Env, Remote: o.Remote, Progress: progress.None}
	resolved, err := quiet.Resolve(ctx, s, plan.Service)
	return resolved.Kernels, err
}

// listed prints several mistakes in a file as lines that editors understand, and returns their number instead.
func (o operator) listed(do string, err error) error {
	problems, ok := errors.AsType[*yamlwalk.Problems](err)
	if !ok || len(problems.List) < 2 {
		return verb.Attempt(do, err)
	}
	_, _ = fmt.Fprintln(o.Env.Stderr, problems.Error()) // the error that follows says enough
	return app.Usagef("%s: %d problems", do, len(problems.List)+problems.Omitted)
}

// hostEnv lets commands on the host call fermata without flags.
func (o operator) hostEnv() (env []string) {
	if o.Remote.Lab != "" || len(o.Remote.Coordinator) > 0 {
		env = append(env, remote.EnvCoordinator+"="+strings.Join(o.Remote.Coordinator, ","))
	}
	if o.Remote.Lab != "" {
		env = append(env, remote.EnvLab+"="+absolute(o.Remote.Lab))
	}
	return env
}

func absolute(path string) string {
	if abs, err := typed.Abs(path); err == nil && path != "" {
		return abs
	}
	return path
}

// repeater returns a function that makes the command for repeating a trial in dir. It works in any shell of this user.
func (o operator) repeater(dir string) func(trial int) string {
	r, getenv := o.Remote, o.Env.Getenv
	coordinators := strings.Join(r.Coordinator, ",")
	if r.Lab == "" && coordinators == "" {
		if coordinators = getenv(remote.EnvCoordinator); getenv(remote.EnvCerts) == "" {
			r.Lab = getenv(remote.EnvLab)
		}
	}
	var flags []string
	for _, flag := range [][2]string{
		{"--lab", absolute(r.Lab)}, {"--coordinator", coordinators},
		{"--cert", absolute(r.Cert)}, {"--key", absolute(r.Key)}, {"--ca", absolute(r.CA)},
	} {
		if flag[1] != "" {
			flags = append(flags, flag[:]...)
		}
	}
	if r.Plaintext {
		flags = append(flags, "--plaintext")
	}
	return func(trial int) string {
		return text.Command(append([]string{app.Name, "campaign", "repeat", dir, strconv.Itoa(trial)}, flags...)...)
	}
}

// fileFlags are the flags that change what a file means.
type fileFlags struct {
	set  []string
	seed uint64
}

func (f *fileFlags) add(c *cobra.Command) {
	c.Flags().StringArrayVar(&f.set, "set", nil, "give a variable a value, as `NAME=VALUE`")
	c.Flags().Uint64Var(&f.seed, "seed", 0, "use the seed `N` instead of the file's")
}

// source reads the text of a file.
func (f *fileFlags) source(c *cobra.Command, path string) (none scenario.Source, _ error) {
	if c.Flags().Changed("seed") && f.seed == 0 {
		return none, app.Usagef("--seed 0: want at least 1")
	}
	vars := map[string]string{}
	for _, pair := range f.set {
		name, value, found := strings.Cut(pair, "=")
		if vars[strings.TrimSpace(name)] = value; !found {
			return none, app.Usagef("--set %q: want NAME=VALUE", pair)
		}
	}
	return scenario.Read(path, vars)
}

// read reads a campaign's file, but not its specification.
func (f *fileFlags) read(c *cobra.Command, o operator, path string) (*scenario.File, error) {
	src, err := f.source(c, path)
	if err != nil {
		return nil, err
	}
	file, err := scenario.Parse(src)
	if err != nil {
		return nil, err
	}
	return f.adopt(o, file), nil
}

// adopt prints the warnings of a file, and gives it its seed.
func (f *fileFlags) adopt(o operator, file *scenario.File) *scenario.File {
	for _, warning := range file.Warnings {
		o.Env.Notice("warning: %s", text.Shown(warning))
	}
	file.Seed = cmp.Or(f.seed, file.Seed)
	return file
}

// within returns an error if a flag was given a number that is out of range.
func within(c *cobra.Command, flag string, n, least, most int) error {
	if c.Flags().Changed(flag) && (n < least || n > most) {
		return app.Usagef("--%s %d: want %d to %d", flag, n, least, most)
	}
	return nil
}
