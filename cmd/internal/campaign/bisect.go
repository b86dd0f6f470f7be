package campaign

import (
	"cmp"
	"math"
	"strings"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/campaign/engine"
	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/checkpointid"
	"fermata/cmd/internal/verb"
	"fermata/protocol/fault"
)

func newBisectCommand(o operator) *cobra.Command {
	var flags fileFlags
	var from, to string
	var tries int
	c := &cobra.Command{
		Use:   "bisect FILE CLUSTER",
		Short: "Find the checkpoints between which a check broke",
		Long:  bisectHelp,
		Example: `  fermata campaign bisect checks.yaml sim
  fermata campaign bisect checks.yaml sim --from 10 --to sim@90 --tries 3`,
		Args: verb.Names("FILE", "CLUSTER"),
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		first, fromErr := epochOf("--from", from, args[1], 0)
		last, toErr := epochOf("--to", to, args[1], math.MaxUint64)
		if err := cmp.Or(fromErr, toErr, within(c, "tries", tries, 1, maxTries)); err != nil {
			return err
		}
		if first > last {
			return app.Usagef("--from %s is later than --to %s", from, to)
		}
		f, err := flags.read(c, o, args[0])
		if err != nil {
			return o.listed("read campaign", err)
		}
		o.Env.OnInterrupt("the search ends, and its branch is removed")
		var result bisection
		if err := o.call(c.Context(), "bisect "+args[1], f, func(cfg engine.Config) (err error) {
			series := engine.Series{Cluster: args[1], From: first, To: last}
			result.Bisection, err = engine.Bisect(c.Context(), cfg, series, tries)
			return err
		}); err != nil {
			return err
		}
		return cmp.Or(o.Print(result), result.status())
	}
	flags.add(c)
	c.Flags().StringVar(&from, "from", "", "oldest `checkpoint` to look at, as ID or epoch")
	c.Flags().StringVar(&to, "to", "", "newest `checkpoint` to look at")
	c.Flags().IntVar(&tries, "tries", 1, "`N` trials for each checkpoint")
	return o.Follows(c)
}

func epochOf(flag, value, cluster string, otherwise uint64) (uint64, error) {
	epoch, ok := checkpointid.ParseEpoch(strings.TrimPrefix(value, cluster+"@"))
	switch {
	case value == "":
		return otherwise, nil
	case !ok:
		return 0, app.Usagef("%s %q: want %s@EPOCH or EPOCH", flag, value, cluster)
	}
	return epoch, nil
}

func (b bisection) status() error {
	switch {
	case b.Good != "" && b.Bad != "":
		return nil
	case b.Good != "":
		return app.Status(fault.NotFound.ExitCode())
	case b.Bad != "":
		return status(outcome.Fail)
	}
	return status(outcome.Inconclusive)
}
