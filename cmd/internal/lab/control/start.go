package control

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"reflect"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/lab"
	"fermata/cmd/internal/lab/ownlab"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// Provide starts the user's own lab, if that is where commands go and it does not run. Commands that create or restart
// something call it once they have checked their arguments.
func Provide(ctx context.Context, op *verb.Operator) error {
	l, applies := op.Remote.OwnLab(op.Env.Getenv)
	if !applies {
		return nil
	}
	return verb.Attempt("start your lab", app.Cause(ctx, own{op, l}.start(ctx, nil)))
}

func newStartCommand(op *verb.Operator) *cobra.Command {
	var s settings
	c := &cobra.Command{
		Use:   "start",
		Short: "Start a lab of your own in the background",
		Long: `Start a lab of your own in the background, and wait until it can take guests. It
needs no root. If no flag, variable or file in /etc/fermata names an
installation, all commands use this lab. Those that create or restart a cluster
also start it, so you need this command only to choose its size.

The lab lies in ~/.fermata, or in FERMATA_PRIVATE_DIR. It finds its clusters and
checkpoints again, also after a reboot.

The lab remembers the flags. A start with any of them replaces them all. By
default, guests get half of this machine's memory, and copies of their pages an
eighth. Both are divided evenly among the nodes, and a guest must fit into one.`,
		Example: `  fermata lab start
  fermata lab start --nodes 1 --node-memory 24GiB`,
		Args: cobra.NoArgs,
	}
	sizes := pflag.NewFlagSet("", pflag.ContinueOnError)
	sizes.IntVar(&s.Nodes, "nodes", 0, "number of nodes (default 2)")
	sizes.Int64Var(&s.NodeMemoryMiB, "node-memory", 0, "each node's memory for guests, in `MiB`")
	sizes.Int64Var(&s.NodeCaptureMiB, "node-capture", 0, "each node's memory for copies, in `MiB`")
	sizes.StringSliceVar(&s.NATAllow, "nat-allow", nil, "`subnets` that NAT leads to (default 0.0.0.0/0)")
	c.Flags().AddFlagSet(sizes)
	c.RunE = func(c *cobra.Command, _ []string) error {
		var given *settings
		sizes.VisitAll(func(f *pflag.Flag) {
			if f.Changed {
				given = &s
			}
		})
		if err := RefuseZero(c); err != nil {
			return err
		}
		return withOwn(c.Context(), op, "start your lab", func(o own) error {
			if err := lab.Check(s.config(o.Lab)); err != nil {
				return app.Usage(err)
			}
			if err := o.start(c.Context(), given); err != nil {
				return err
			}
			return o.printStatus(c.Context())
		})
	}
	return op.Reads(c)
}

// RefuseZero returns an error if a size of a lab is 0 on the command line. lab.Config cannot detect this, because there
// 0 stands for the default.
func RefuseZero(c *cobra.Command) error {
	for _, name := range []string{"nodes", "coordinators", "node-memory", "node-capture"} {
		if f := c.Flags().Lookup(name); f != nil && f.Changed && f.Value.String() == "0" {
			return app.Usagef("--%s 0: want at least 1", name)
		}
	}
	return nil
}

// start returns when the lab runs. given is nil for the settings that it has had.
func (o own) start(ctx context.Context, given *settings) (err error) {
	if err := o.Make(); err != nil {
		return err
	}
	turn, err := o.takeTurn(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, turn.Close()) }()
	ctx, cancel := context.WithTimeoutCause(ctx, 2*lab.StartBudget,
		fault.New(fault.Unavailable, "it is not ready after %s (see %s)", 2*lab.StartBudget, text.Shown(o.Log())))
	defer cancel()
	state, err := o.settled(ctx, nil)
	if err != nil {
		return err
	}
	if state == ownlab.Running {
		if has, err := readSettings(o.Lab); given != nil && (err != nil || !reflect.DeepEqual(has, *given)) {
			return fault.WithHint(fault.New(fault.Exists, "it is running with other settings"),
				`end it first with "fermata lab stop"`)
		}
		return nil
	}
	if given != nil {
		if err := given.write(o.Lab); err != nil {
			return err
		}
	}
	o.Env.OnInterrupt("your lab goes on starting")
	defer o.Env.OnInterrupt("")
	ended, err := o.spawn()
	if err != nil {
		return err
	}
	o.Env.Notice(`starting a lab of your own in the background; "fermata lab stop" ends it`)
	WarnOfEmulation(o.Env)
	_, err = o.settled(ctx, ended)
	return err
}

// settled waits until the lab runs or is stopped. With ended, which is that of its new process, it must run.
func (o own) settled(ctx context.Context, ended <-chan error) (state ownlab.State, err error) {
	err = wait.Until(ctx, poll, func() (_ bool, err error) {
		select {
		case err := <-ended:
			return false, o.failure(err)
		default:
		}
		state, _, err = o.Look()
		return state == ownlab.Running || state == ownlab.Stopped && ended == nil, err
	})
	return state, err
}

// spawn starts a process that has neither the terminal nor the directory of this one.
func (o own) spawn() (ended <-chan error, err error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find the fermata binary: %w", err)
	}
	log, err := os.OpenFile(o.Log(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	cmd := exec.Command(exe, "lab", serveVerb, o.Dir)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = "/", log, log, &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	result := make(chan error, 1)
	go func() { result <- cmd.Wait() }() // may outlast the command
	return result, nil
}

// failure says why the lab's process has ended before it was ready.
func (o own) failure(err error) error {
	why := fmt.Sprint("its process has ended: ", err)
	if exit, ok := errors.AsType[*exec.ExitError](err); err == nil {
		why = "it was told to end"
	} else if said, isError := strings.CutPrefix(lab.LastLine(o.Log()), app.Name+": "); ok && exit.Exited() && isError {
		return fault.New(fault.Unavailable, "%s", said)
	}
	return fault.New(fault.Unavailable, "%s (see %s)", why, text.Shown(o.Log()))
}
