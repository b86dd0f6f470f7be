package campaign

import (
	"cmp"
	"context"
	"errors"
	"math"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/campaign/engine"
	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/results"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/verb"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

// maxTries limits --tries.
const maxTries = 1000

// earlier is a trial in the directory of its campaign.
type earlier struct {
	dir   *results.Dir
	file  *scenario.File
	trial outcome.Trial
}

// revisit calls use with a trial in the directory at path. 0 stands for the first that has failed.
func revisit(c *cobra.Command, path string, number int, place *placeFlags, use func(earlier) error) (err error) {
	var e earlier
	if e.dir, err = results.Open(path); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, e.dir.Close()) }()
	if e.file, err = e.dir.State.Inputs.File(); err != nil {
		return err
	}
	if survey := e.dir.State.Survey; survey != nil {
		e.file.Fit(*survey)
	}
	if e.trial, err = e.dir.Find(number); err != nil {
		return err
	}
	if err := place.check(c, e.file); err != nil {
		return err
	}
	return use(e)
}

// warnIfOutdated keeps a user from taking a repetition for a trial of a new build.
func (o operator) warnIfOutdated(ctx context.Context, e *engine.Engine) {
	if changed, _, _ := e.Outdated(ctx); len(changed) > 0 { // the work that follows meets the same errors
		o.Env.Notice("warning: %s has changed, but the guests start from the earlier checkpoint", text.Shown(few(changed)))
	}
}

func newRepeatCommand(o operator) *cobra.Command {
	var place placeFlags
	var times int
	c := &cobra.Command{
		Use:     "repeat DIRECTORY TRIAL",
		Short:   "Run the plan of a trial again",
		Long:    repeatHelp,
		Example: "  fermata campaign repeat lease.results 12 --times 10",
		Args:    verb.Names("DIRECTORY", "TRIAL"),
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		number, err := typed.Int(args[1])
		if err != nil || number < 1 {
			return app.Usagef("trial %q: want its number", args[1])
		}
		if err := within(c, "times", times, 1, scenario.MaxRepeat); err != nil {
			return err
		}
		o.Env.OnInterrupt("the faults are cleared, and the guests keep running")
		return revisit(c, args[0], int(number), &place, func(of earlier) error {
			before, _ := of.dir.Last()
			if err := o.trials(c.Context(), "repeat trial", of.dir, of.file, place, func(e *engine.Engine) error {
				o.warnIfOutdated(c.Context(), e)
				if err := e.Prepare(c.Context()); err != nil {
					return err
				}
				return e.Again(c.Context(), of.trial, times)
			}); err != nil {
				return err
			}
			return o.conclude(of.dir, of.file, before)
		})
	}
	c.Flags().IntVar(&times, "times", 1, "run `N` trials")
	place.add(c, o, true)
	return o.Follows(c)
}

func newShrinkCommand(o operator) *cobra.Command {
	var place placeFlags
	var number, tries, budget int
	c := &cobra.Command{
		Use:   "shrink DIRECTORY",
		Short: "Find the least that makes a failed trial fail",
		Long:  shrinkHelp,
		Example: `  fermata campaign shrink register.results
  fermata campaign shrink register.results --trial 12 --tries 10`,
		Args: verb.Names("DIRECTORY"),
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		if err := cmp.Or(within(c, "trial", number, 1, math.MaxInt32), within(c, "tries", tries, 1, maxTries),
			within(c, "budget", budget, 1, scenario.MaxRepeat)); err != nil {
			return err
		}
		o.Env.OnInterrupt("the faults are cleared, the guests keep running, and the same command resumes")
		return revisit(c, args[0], number, &place, func(of earlier) error {
			var result shrunk
			if err := o.trials(c.Context(), "shrink trial", of.dir, of.file, place, func(e *engine.Engine) (err error) {
				o.warnIfOutdated(c.Context(), e)
				result.Shrunk, err = e.Shrink(c.Context(), of.trial, tries, budget)
				return err
			}); err != nil {
				return err
			}
			return o.Print(result)
		})
	}
	c.Flags().IntVar(&number, "trial", 0, "shrink trial `N` (default the first failed)")
	c.Flags().IntVar(&tries, "tries", 3, "`N` trials for each candidate")
	c.Flags().IntVar(&budget, "budget", 200, "end the search after `N` trials")
	place.add(c, o, false)
	return o.Follows(c)
}
