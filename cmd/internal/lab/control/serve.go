package control

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/lab"
	"fermata/cmd/internal/lab/ownlab"
	"fermata/cmd/internal/rootless"
)

const serveVerb = "serve"

// newServeCommand returns the command of the process in the background. Its argument is not called a directory, because
// a $ in that must not be expanded again.
func newServeCommand(env *app.Env) *cobra.Command {
	return &cobra.Command{
		Use: serveVerb + " LAB", Short: `Run a user's lab (started by "lab start")`, Hidden: true, Args: cobra.ExactArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			env.OnInterrupt("the lab ends, and so do its guests")
			if err := env.DropInherited(); err != nil {
				return err
			}
			return serve(c.Context(), env, ownlab.Lab{Home: rootless.Home(filepath.Dir(args[0])), Dir: args[0]})
		},
	}
}

func serve(ctx context.Context, env *app.Env, l ownlab.Lab) (err error) {
	s, err := readSettings(l)
	if err != nil {
		return err
	}
	sign, err := l.Announce()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, sign.Close()) }()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	cfg := s.config(l)
	cfg.Logger = hclog.New(&hclog.LoggerOptions{Name: "lab", Output: env.Stderr})
	cfg.Ready = func(string, string) {
		if err := sign.Ready(); err != nil {
			fail(err)
		}
		context.AfterFunc(ctx, func() { _ = sign.Ending() }) // Close follows in any case
		cfg.Logger.Info("the lab is running", "version", app.Version())
	}
	if err = lab.Run(ctx, cfg); !errors.Is(context.Cause(ctx), app.ErrInterrupted) {
		err = errors.Join(err, context.Cause(ctx))
	}
	return err
}
