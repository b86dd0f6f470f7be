package campaign

import (
	"cmp"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/campaign/engine"
	"fermata/cmd/internal/campaign/results"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/verb"
)

// maxSubsets limits --subsets.
const maxSubsets = 10_000

func newExploreCommand(o operator) *cobra.Command {
	s := starter{mode: results.Explore}
	c := &cobra.Command{
		Use:   "explore FILE",
		Short: "Search for failures that need several faults, from checkpoints",
		Long:  exploreHelp,
		Example: `  fermata campaign explore faults.yaml
  fermata campaign explore faults.yaml --plans 1000 --seed 2 --out long.results`,
		Args: verb.Names("FILE"),
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		return s.start(c, o, args, func(e *engine.Engine) error { return e.Explore(c.Context()) })
	}
	s.add(c, o)
	return o.Follows(c)
}

func newCrashesCommand(o operator) *cobra.Command {
	s := starter{mode: results.Crashes}
	var limits engine.CrashLimits
	c := &cobra.Command{
		Use:   "crashes FILE",
		Short: "Check each state in which a power cut may leave the disks",
		Long:  crashesHelp,
		Example: `  fermata campaign crashes sqlite.yaml --fail-fast
  fermata campaign crashes sqlite.yaml --states 1000 --subsets 50`,
		Args: verb.Names("FILE"),
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		if err := cmp.Or(within(c, "states", limits.States, 1, scenario.MaxRepeat),
			within(c, "subsets", s.subsets, 0, maxSubsets)); err != nil {
			return err
		}
		return s.start(c, o, args, func(e *engine.Engine) error { return e.Crashes(c.Context(), limits) })
	}
	s.add(c, o)
	c.Flags().IntVar(&limits.States, "states", 200, "end after `N` states in all")
	c.Flags().IntVar(&s.subsets, "subsets", 16, "`N` drawn states at each instant")
	c.Flags().BoolVar(&limits.FailFast, "fail-fast", false, "narrow the first failure down, and end")
	return o.Follows(c)
}
