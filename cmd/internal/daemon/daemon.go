// Package daemon holds the commands that run until a signal ends them: the node agent with its
// watchdog and data plane, the coordinator, and the lab, which runs all of them on one machine.
package daemon

import (
	"context"
	"errors"
	"io"
	stdlog "log"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/grpclog"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/verb"
	"fermata/protocol/identity"
)

// Commands returns the commands of this package. ofLab are the subcommands of "lab".
func Commands(op *verb.Operator, ofLab ...*cobra.Command) []*cobra.Command {
	env := op.Env
	return append([]*cobra.Command{
		checkable(env, newAgentCommand(env), CheckAgent),
		checkable(env, newCoordinatorCommand(env), CheckCoordinator),
		newLabCommand(op, ofLab),
	}, helperCommands(env)...)
}

// endedAsAsked returns nil if a daemon ended only because a signal cancelled ctx, and err
// otherwise.
func endedAsAsked(ctx context.Context, err error) error {
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// watchIdentity logs when a daemon's certificate is renewed or about to expire, until stop is
// called. id may be nil.
func watchIdentity(ctx context.Context, id *identity.Identity, log hclog.Logger) (stop func()) {
	if id == nil {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		id.Watch(ctx, identity.Events{
			Warn: func(text string) { log.Warn("certificate needs attention", "problem", text) },
			Renewed: func(notAfter time.Time) {
				log.Info("certificate was renewed", "file", id.Files().Cert, "expires", notAfter.UTC().Format(time.DateOnly))
			},
		})
	})
	return func() { cancel(); watching.Wait() }
}

// logFlags holds the log flags that all daemons have.
type logFlags struct {
	level string
	json  bool
}

func (l *logFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&l.level, "log-level", "info", "trace, debug, info, warn or error")
	cmd.Flags().BoolVar(&l.json, "log-json", false, "log one JSON document per line")
}

// logger returns the logger of a daemon. With JSON, it also takes what the process would print as text.
func (l *logFlags) logger(env *app.Env, name string) (hclog.Logger, error) {
	level := hclog.LevelFromString(l.level)
	if level == hclog.NoLevel {
		return nil, app.Usagef("--log-level %q: want trace, debug, info, warn or error", l.level)
	}
	log := hclog.New(&hclog.LoggerOptions{Name: name, Level: level, JSONFormat: l.json, Output: env.Stderr})
	if l.json {
		env.RedirectNotices(log.StandardWriter(&hclog.StandardLoggerOptions{}))
		libraries := log.StandardWriter(&hclog.StandardLoggerOptions{ForceLevel: hclog.Error})
		stdlog.SetOutput(libraries)
		grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, libraries))
	}
	return log, nil
}
