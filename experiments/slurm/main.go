// Command slurm leads jobs of ordinary users through a real Slurm: through time limits, preemption, lost nodes and
// outages of Fermata. Each job must end as docs/slurm.md says, with the right result. No node may be drained, and
// nothing may be left on one.
//
// With -rootless, nothing is installed, and the scenarios are those of jobs that bring their own daemons.
// With -measure, it measures what checkpoints cost and gain instead.
//
// The scheduler's share of a delay includes the time that a requeued job waits, and the length of an
// outage. Ours is the last checkpoint and the restart. experiments/slurmsite/with-newer-slurm runs the
// command with the Slurm of a later Debian release, in overlays, so that the machine keeps its own.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/experiments/labrun"
	"fermata/experiments/printed"
	"fermata/experiments/result"
	site "fermata/experiments/slurmsite"
)

const name = "slurm"

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	site.Config
	scenarios []scenario
	atOnce    int
	json      bool
}

// quickScenarios are those of -quick.
const quickScenarios = "requeue,cancel,failure,key,too large,two users,pbs,lsf,doctor,preemption,strict,installation down"

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "try only a sample of the scenarios")
	names := fs.String("scenarios", "", "comma-separated `list` of scenarios (default all)")
	measure := fs.Int("measure", 0, "measure instead, with `n` runs of each arm")
	fs.IntVar(&o.atOnce, "at-once", 4, "`number` of scenarios that may run at the same time")
	fs.BoolVar(&o.Rootless, "rootless", false, "install nothing, and give the users only the bundle")
	fs.StringVar(&o.Fermata, "fermata", "", "fermata `binary`; by default, it is built from this tree")
	fs.StringVar(&o.Configs, "configs", "configs", "`directory` with the samples")
	fs.StringVar(&o.GuestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if *quick {
			*names = quickScenarios
		}
		switch o.scenarios = scenarios; {
		case *measure > 0:
			o.scenarios = measurements(*measure)
		case o.Rootless:
			o.scenarios = rootlessScenarios
		case site.Expedites():
			o.scenarios = slices.Concat(scenarios, expedited)
		}
		if *names != "" {
			wanted := strings.Split(*names, ",")
			for _, name := range wanted {
				if !slices.ContainsFunc(o.scenarios, func(s scenario) bool { return s.kind() == name }) {
					return fmt.Errorf("-scenarios: there is no scenario %q; see scenarios.go, rootless.go and measure.go", name)
				}
			}
			o.scenarios = slices.DeleteFunc(slices.Clone(o.scenarios), func(s scenario) bool { return !slices.Contains(wanted, s.kind()) })
		}
		if o.atOnce < 1 {
			return errors.New("-at-once must be positive")
		}
		return nil
	})
	o.Replicas = slices.ContainsFunc(o.scenarios, func(s scenario) bool { return s.name == "no quorum" || s.name == "coordinators dead" })
	return o, err
}

// row is the result of one scenario.
type row struct {
	Scenario string `json:"scenario"`
	Slurm    string `json:"slurm"`    // its version
	Attempts int    `json:"attempts"` // in which guests ran, of all its jobs
	// The time from a disturbance until the job computes again. Ours is the last checkpoint and the restart.
	SchedulerS float64 `json:"scheduler_s,omitempty"`
	OursS      float64 `json:"ours_s,omitempty"`
	WorkS      float64 `json:"work_s,omitempty"`      // of a measurement
	AllocatedS float64 `json:"allocated_s,omitempty"` // likewise
	Finding    string  `json:"finding,omitempty"`
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.GuestDir, site.Programs...)
	if err != nil {
		return err
	}
	note := result.Notes(stderr)
	note("starting munged, Slurm %s with three nodes", site.Version())
	s, err := site.Start(ctx, o.Config)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.End()) }()
	if doc.Rows, err = tryAll(ctx, s, o, note); err != nil {
		note("%s", s.Logs())
		return err
	}
	var findings float64
	for _, r := range doc.Rows {
		findings += float64(min(len(r.Finding), 1))
	}
	if doc.Goals = []result.Goal{result.AtMost("scenarios with findings", 0, findings)}; findings > 0 {
		note("%s", s.Logs())
	}
	return doc.Print(stdout, o.json, columns)
}

// tryAll tries the scenarios in their order. After each that runs alone, and after each series of others, the site
// must be clean.
func tryAll(ctx context.Context, s *site.Site, o options, note func(string, ...any)) ([]row, error) {
	rows := make([]row, len(o.scenarios))
	var running errgroup.Group
	running.SetLimit(o.atOnce)
	for i, sc := range o.scenarios {
		running.Go(func() error {
			t, begun := &trial{Site: s, ctx: ctx, guestDir: o.GuestDir, note: note}, time.Now()
			t.row = row{Scenario: sc.name, Slurm: site.Version()}
			err := t.try(sc.run)
			if err != nil {
				t.row.Finding, _, _ = strings.Cut(err.Error(), "\n")
			}
			note("%s: %.0f s; %v", sc.name, time.Since(begun).Seconds(), cmp.Or(err, errGood))
			rows[i] = t.row
			return nil
		})
		if !sc.alone && i+1 < len(o.scenarios) && !o.scenarios[i+1].alone {
			continue
		}
		if err := errors.Join(running.Wait(), awaitClean(ctx, s)); err != nil {
			return nil, fmt.Errorf("after %s: %w", sc.name, err)
		}
		if !s.Rootless() {
			s.Repository.Tidy()
		}
	}
	return rows, nil
}

var errGood = errors.New("good")

// awaitClean waits until all nodes are idle and alive, and jobs have left nothing on them.
func awaitClean(ctx context.Context, s *site.Site) error {
	if err := s.AwaitIdle(ctx); err != nil {
		return err
	}
	var left []string
	err := labrun.Poll(ctx, time.Minute, "the nodes to be clean", func() (_ bool, err error) {
		var list printed.Nodes
		lost := func(n printed.Node) bool { return !n.Alive }
		if !s.Rootless() && (s.Fermata(ctx, &list, "node", "list") != nil || slices.ContainsFunc(list.Nodes, lost)) {
			return false, nil
		}
		left, err = s.Leftovers()
		return len(left) == 0, err
	})
	if err != nil {
		return fmt.Errorf("%w; left: %s", err, strings.Join(left, ", "))
	}
	return nil
}

func secondsCell(s float64) string {
	if s == 0 {
		return ""
	}
	return fmt.Sprintf("%.1f", s)
}

var columns = []result.Column[row]{
	{Name: "scenario", Cell: func(r row) string { return r.Scenario }},
	{Name: "attempts", Cell: func(r row) string { return fmt.Sprint(r.Attempts) }},
	{Name: "scheduler s", Cell: func(r row) string { return secondsCell(r.SchedulerS) }},
	{Name: "ours s", Cell: func(r row) string { return secondsCell(r.OursS) }},
	{Name: "work s", Cell: func(r row) string { return secondsCell(r.WorkS) }},
	{Name: "allocated s", Cell: func(r row) string { return secondsCell(r.AllocatedS) }},
	{Name: "finding", Cell: func(r row) string { return r.Finding }},
}
