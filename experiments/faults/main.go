// Command faults finds real bugs with the samples in configs/campaigns. "make demo-faults" runs it, from the top of the
// source tree. The reports stay in build/demo-faults.
//
// It begins with a Compose file and a test for Debian's Redis. With Sentinel, that must lose acknowledged writes, and
// one fault must be enough for it. A single Redis must pass as many trials.
//
// Two campaigns then run on three guests with Debian 12's etcd 3.4.23, and again with the etcd of go.mod. The first
// must fail, and the second must pass.
//
// With -build, it only builds the guests, so that you can run the samples in a lab of your own.
//
// Its tests show how "go test" injects faults, and checks a history with Porcupine.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"

	"fermata/experiments/guests/quick"
	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
	"fermata/experiments/printed"
	"fermata/experiments/result"
)

const (
	name       = "faults"
	guestDir   = "build/guest"
	reportsDir = "build/demo-faults"
)

func main() { os.Exit(result.Main(name, run)) }

// row has the verdicts of one campaign.
type row struct {
	Sample string `json:"sample"`
	Etcd   string `json:"etcd"` // old or new; empty in other samples
	Buggy  bool   `json:"buggy"`
	printed.Tally
	Reason string `json:"reason,omitempty"`
}

func rowOf(sample string, c printed.Campaign, buggy bool) row {
	r := row{Sample: sample, Buggy: buggy, Tally: c.Tally}
	for _, p := range c.Plans {
		if r.Reason == "" && (p.Failed > 0 || c.Failed == 0) {
			r.Reason = p.Reason
		}
	}
	return r
}

func (r row) title() string {
	if r.Etcd == "" {
		return r.Sample
	}
	return r.Sample + ", " + r.Etcd + " etcd"
}

// surprise returns an error unless a system with a bug has shown it, or one without has passed.
func (r row) surprise() error {
	if r.Buggy && r.Failed > 0 || !r.Buggy && r.Failed == 0 && r.Passed > 0 {
		return nil
	}
	return fmt.Errorf("%s: unexpectedly, %d of %d trials have passed and %d have failed",
		r.title(), r.Passed, r.Trials(), r.Failed)
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(stderr)
	onlyBuild := fs.Bool("build", false, "only build the guests of the samples, in "+quick.BuildDir)
	trials := fs.Int("n", 3, "number of trials of each sample and version of etcd")
	asJSON, err := result.ParseFlags(fs, args, func() error {
		if *trials < 1 {
			return errors.New("-n must be at least 1")
		}
		return nil
	})
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, guestDir, debianEtcd, quick.DebianSQLite, "mke2fs", "cpio", "pytest")
	if err != nil {
		return err
	}
	result.Notes(stderr)("building the guests in %s", quick.BuildDir)
	if err = quick.Build(ctx, guestDir, quick.BuildDir, images()...); err != nil || *onlyBuild {
		return err
	}
	if doc.Rows, err = hunt(ctx, *trials, stderr); err != nil {
		return err
	}
	err = doc.Print(stdout, asJSON, columns)
	fmt.Fprintf(stderr, "The reports are %s/*/report.html.\n", reportsDir)
	for _, r := range doc.Rows {
		err = errors.Join(err, r.surprise())
	}
	return err
}

// hunt runs all samples.
func hunt(ctx context.Context, trials int, progress io.Writer) (rows []row, err error) {
	if err := errors.Join(os.RemoveAll(reportsDir), os.MkdirAll(reportsDir, 0o755)); err != nil {
		return nil, err
	}
	lab, err := labrun.NewScratch(ctx, "", name, 2)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	top, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	if lab.Env, err = containers.ForRedisSamples(ctx, lab.Fermata, guestDir); err != nil {
		return nil, err
	}
	redis := redisHunt{lab.Lab, filepath.Join(top, quick.SamplesDir), filepath.Join(top, reportsDir), progress}
	if rows, err = redis.run(ctx); err != nil {
		return nil, err
	}
	more, err := huntEtcd(ctx, lab.Lab, trials, progress)
	return append(rows, more...), err
}

// huntEtcd runs each of its samples with both versions.
func huntEtcd(ctx context.Context, lab *labrun.Lab, trials int, progress io.Writer) (rows []row, _ error) {
	for _, sample := range []string{"etcd-lease", "etcd-watch"} {
		for _, version := range []string{"old", "new"} {
			file, out := filepath.Join(quick.SamplesDir, sample+".yaml"), filepath.Join(reportsDir, sample+"-"+version)
			fmt.Fprintf(progress, "\n$ fermata campaign run %s --set ETCD=%s\n", file, version)
			c, err := lab.Campaign(ctx, progress, file, out, "--set", "ETCD="+version, "--repeat", strconv.Itoa(trials))
			if err != nil {
				return nil, err
			}
			r := rowOf(sample, c, version == "old")
			r.Etcd = version
			rows = append(rows, r)
		}
	}
	return rows, nil
}

var columns = []result.Column[row]{
	{Name: "SAMPLE", Cell: row.title},
	{Name: "PASSED", Cell: func(r row) string { return strconv.Itoa(r.Passed) }},
	{Name: "FAILED", Cell: func(r row) string { return strconv.Itoa(r.Failed) }},
	{Name: "INCONCLUSIVE", Cell: func(r row) string { return strconv.Itoa(r.Inconclusive) }},
	{Name: "REASON", Cell: func(r row) string { return cmp.Or(r.Reason, "-") }},
}
