package monitor

import (
	"os"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/protocol/fault"
	"fermata/protocol/timeline"
)

// TracesVariable names the collector of the command line, as Collector.Endpoint.
const TracesVariable = "FERMATA_TRACES"

// Trace makes commands and their subcommands begin a trace, if the environment names a collector. The coordinator
// continues it. With TRACEPARENT, it is a part of the caller's trace.
func Trace(env *app.Env, commands ...*cobra.Command) {
	for _, c := range commands {
		Trace(env, c.Commands()...)
		if run := c.RunE; run != nil {
			c.RunE = func(c *cobra.Command, args []string) error {
				return traced(env, c, func() error { return run(c, args) })
			}
		}
	}
}

func traced(env *app.Env, c *cobra.Command, run func() error) error {
	collector := Collector{Endpoint: env.Getenv(TracesVariable)}
	if collector.Endpoint == "" {
		return run()
	}
	host, _ := os.Hostname() // it is only a label
	traces, err := OpenTraces(c.Context(), collector, app.Name, host, func(err error) {
		env.Notice("cannot send the trace to %s: %v", collector.Endpoint, err)
	})
	if err != nil {
		return fault.Wrap(fault.Invalid, err, TracesVariable)
	}
	defer traces.Close()
	_, span := traces.Tracer().Start(timeline.Below(c.Context(), env.Getenv("TRACEPARENT")), c.CommandPath())
	c.SetContext(timeline.Outgoing(c.Context(), span))
	err = run()
	timeline.Finish(span, time.Now(), err)
	return err
}
