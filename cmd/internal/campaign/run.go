package campaign

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/campaign/engine"
	"fermata/cmd/internal/campaign/results"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/lab/control"
	"fermata/cmd/internal/verb"
	"fermata/coordinator/spec"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// maxBranches keeps a mistyped number from filling all nodes.
const maxBranches = 256

// placeFlags say on which clusters trials run.
type placeFlags struct {
	branches       int
	rollback, keep bool
	confirm        func(context.Context, string) error
}

func (p *placeFlags) add(c *cobra.Command, o operator, sideBySide bool) {
	if sideBySide {
		c.Flags().IntVar(&p.branches, "branches", 0, "run `N` trials side by side, on branches")
	}
	c.Flags().BoolVar(&p.rollback, "rollback", false, "rewind the cluster of the file's checkpoint")
	c.Flags().BoolVar(&p.keep, "keep", false, "leave the campaign's clusters running")
	p.confirm = o.Asks(c)
}

// check refuses flags that do not fit the file, and asks before a cluster of the user's is rolled back.
func (p *placeFlags) check(c *cobra.Command, f *scenario.File) error {
	if err := within(c, "branches", p.branches, 1, maxBranches); err != nil || !p.rollback {
		return err
	}
	if f.Checkpoint == "" || p.branches > 0 {
		return app.Usagef(`--rollback needs a file with "checkpoint", and excludes --branches`)
	}
	cluster, _, _ := strings.Cut(f.Checkpoint, "@")
	return p.confirm(c.Context(), "this rolls cluster "+text.Shown(cluster)+" back to checkpoint "+
		text.Shown(f.Checkpoint)+", and everything that its guests did since is lost")
}

// trials lets work run trials into dir. It then writes the reports, even after an error. After a success, it also
// removes the campaign's clusters.
func (o operator) trials(
	ctx context.Context, do string, dir *results.Dir, f *scenario.File, p placeFlags, work func(*engine.Engine) error,
) error {
	return o.call(ctx, do, f, func(cfg engine.Config) error {
		err := work(&engine.Engine{
			Config: cfg, Results: dir, Branches: p.branches, Rollback: p.rollback, Command: o.repeater(dir.Path),
		})
		if last, _ := dir.Last(); last > 0 {
			_, reportErr := dir.Report(f)
			err = errors.Join(err, reportErr)
		}
		if p.keep || ctx.Err() != nil || err != nil && !errors.Is(err, engine.ErrNotRepeated) {
			return err
		}
		cfg.Observer.Doing("removing the campaign's clusters")
		if leaveErr := engine.Leave(ctx, cfg.Operator, dir.State.Cluster); leaveErr != nil { // the verdicts still count
			o.Env.Notice("warning: %s", text.Shown(text.OneLine(leaveErr)))
		}
		return err
	})
}

// starter has what the commands share that begin or resume a campaign.
type starter struct {
	runFlags
	place   placeFlags
	out     string
	mode    results.Mode
	subsets int
}

func (s *starter) add(c *cobra.Command, o operator) {
	s.runFlags.add(c)
	if s.mode == results.Planned {
		s.place.add(c, o, true)
	} else {
		c.Flags().BoolVar(&s.place.keep, "keep", false, "leave the campaign's clusters running")
	}
	c.Flags().StringVar(&s.out, "out", "", "`directory` of results (default NAME.results)")
}

// start lets work run the trials that the campaign of a file lacks, and prints all its results.
func (s *starter) start(c *cobra.Command, o operator, args []string, work func(*engine.Engine) error) (err error) {
	ctx, do := c.Context(), "run campaign"
	given, err := s.load(c, o, args)
	if err == nil {
		err = checkMode(given, s.mode)
	}
	if err != nil {
		return o.listed("read campaign", err)
	}
	f := given.file
	in, err := given.stored(ctx, o)
	if err != nil {
		return verb.Attempt(do, err)
	}
	in.Mode, in.Subsets = s.mode, s.subsets
	if err := s.place.check(c, f); err != nil {
		return err
	}
	if err := control.Provide(ctx, o.Operator); err != nil {
		return err
	}
	if _, err := o.Remote.Resolve(o.Env.Getenv); err != nil { // before there is a directory
		return verb.Attempt(do, err)
	}
	dir, err := results.Create(cmp.Or(s.out, scenario.BaseName(f.Path)+".results"))
	if err != nil {
		return verb.Attempt(do, err)
	}
	defer func() { err = errors.Join(err, dir.Close()) }()
	if err := forgetUnqualified(dir); err != nil {
		return verb.Attempt(do, err)
	}
	before, _ := dir.Last()
	dir.Extend(in, f.FirstDrawn())
	if other := dir.State.Inputs.Difference(in); other != "" && before > 0 {
		return taken(dir, "a campaign with "+other)
	}
	o.Env.OnInterrupt("the faults are cleared, the guests keep running, and the same command resumes")
	if err := o.trials(ctx, do, dir, f, s.place, func(e *engine.Engine) error {
		if err := o.begin(ctx, e, in); err != nil {
			return err
		}
		if fit, err := e.Qualify(ctx); !fit || err != nil {
			return err
		}
		return work(e)
	}); err != nil {
		return err
	}
	if after, _ := dir.Last(); after == before {
		o.Env.Notice("no trial was missing, so these results are from before; fermata campaign clean deletes them")
	}
	return o.conclude(dir, f, 0)
}

// forgetUnqualified lets a user mend the tests and try again, if they have not even passed without faults.
func forgetUnqualified(dir *results.Dir) error {
	if f, err := dir.State.Inputs.File(); err == nil && f.NeedsSurvey() && dir.State.Survey == nil {
		return dir.Forget()
	}
	return nil
}

func checkMode(in input, mode results.Mode) error {
	switch f := in.file; mode {
	case results.Explore:
		return f.CheckExplorable()
	case results.Crashes:
		return cmp.Or(f.CheckCrashes(), refuseHooks(in.spec))
	}
	return nil
}

// refuseHooks finds those that would fail the checkpoint of a crash, at which no guest runs.
func refuseHooks(s *spec.Spec) error {
	if s == nil { // the campaign begins from a checkpoint
		return nil
	}
	for _, g := range s.Guests {
		if g.Hooks != nil && g.Hooks.OnFailure != "continue" {
			return fault.WithHint(app.Usagef("the hooks of guest %s cannot run at a crash", g.Name),
				"give them on_failure: continue")
		}
	}
	return nil
}

func taken(dir *results.Dir, by string) error {
	return fault.WithHint(fault.New(fault.Mismatch, "%s has the trials of %s", dir.Path, by),
		"name another directory with --out, or delete them with fermata campaign clean "+text.Command(dir.Path))
}

func newRunCommand(o operator) *cobra.Command {
	var s starter
	var failFast, retry bool
	c := &cobra.Command{
		Use:   "run FILE",
		Short: "Run the trials of a campaign, or resume them",
		Long:  runHelp,
		Example: `  fermata campaign run docker-compose.yml -- pytest tests/
  fermata campaign run lease.yaml
  fermata campaign run lease.yaml --set DB=new --out new.results
  fermata campaign run register.yaml --plans 500 --branches 4 --fail-fast`,
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		if retry && failFast {
			return app.Usagef("--retry cannot be combined with --fail-fast")
		}
		return s.start(c, o, args, func(e *engine.Engine) error {
			if retry {
				if err := e.Results.Retry(e.File.Plans()); err != nil {
					return err
				}
			}
			return e.Run(c.Context(), failFast)
		})
	}
	s.add(c, o)
	s.takeTests(c)
	c.Flags().BoolVar(&failFast, "fail-fast", false, "take up no new plan after a failure")
	c.Flags().BoolVar(&retry, "retry", false, "run the inconclusive trials again")
	return o.Follows(c)
}

// begin stores what a campaign starts with. A campaign that was started with something else, and has had no trial,
// makes way.
func (o operator) begin(ctx context.Context, e *engine.Engine, in results.Inputs) error {
	state := &e.Results.State
	changed, unknown, err := e.Outdated(ctx)
	if err != nil {
		return err
	}
	switch trials, _ := e.Results.Last(); {
	case trials > 0 && len(changed) > 0:
		return taken(e.Results, "an earlier version of "+few(changed))
	case trials > 0 && len(unknown) > 0:
		o.Env.Notice("warning: cannot compare %s with what the earlier trials used", text.Shown(few(unknown)))
	}
	if state.Cluster != "" && (state.Inputs.Difference(in) != "" || len(changed) > 0) {
		if _, err := engine.Clean(ctx, e.Operator, state.Cluster); err != nil {
			return err
		}
		state.Cluster = ""
	}
	if state.Cluster == "" {
		*state = results.State{Cluster: engine.NewCluster(e.File.Name), Begun: time.Now().UTC()}
	}
	state.Inputs = in
	return e.Results.Save()
}

func few(things []string) string { return text.Clip(strings.Join(things, ", "), 400) }

// conclude prints the trials whose numbers are above after, and returns their exit status.
func (o operator) conclude(dir *results.Dir, f *scenario.File, after int) error {
	c, err := dir.Summary(f, after)
	if err != nil {
		return err
	}
	c.Complete = c.Complete || after > 0
	if err := o.Print(summary{c}); err != nil {
		return err
	}
	return status(c.Verdict())
}
