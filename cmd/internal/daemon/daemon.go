// Package daemon holds the commands that run until a signal ends them: the node agent with its
// watchdog and data plane, the coordinator, and the lab, which runs all of them on one machine.
package daemon

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/protocol/identity"
)

// Commands returns the commands of this package.
func Commands(env *app.Env) []*cobra.Command {
	return []*cobra.Command{
		checkable(env, newAgentCommand(env), CheckAgent),
		checkable(env, newCoordinatorCommand(env), CheckCoordinator),
		newLabCommand(env),
		outlivesAgent(newWatchdogCommand(env)),
		outlivesAgent(newDataPlaneCommand()),
		outlivesAgent(newFillerCommand()),
		outlivesAgent(newGatewayCommand()),
		outlivesAgent(newSentryCommand(env)),
	}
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

func (l *logFlags) logger(w io.Writer, name string) (hclog.Logger, error) {
	level := hclog.LevelFromString(l.level)
	if level == hclog.NoLevel {
		return nil, app.Usagef("--log-level %q: want trace, debug, info, warn or error", l.level)
	}
	return hclog.New(&hclog.LoggerOptions{Name: name, Level: level, JSONFormat: l.json, Output: w}), nil
}
