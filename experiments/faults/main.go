// Command faults finds two real bugs of etcd with the campaigns in configs/campaigns. "make demo-faults" runs it, from
// the top of the source tree.
//
// Each campaign runs in a lab, on three guests with Debian 12's etcd 3.4.23, and then with the etcd of go.mod. The
// first must fail, and the second must pass. The reports stay in build/demo-faults.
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

// row has the verdicts of one sample with one version of etcd.
type row struct {
	Sample string `json:"sample"`
	Etcd   string `json:"etcd"` // old or new
	printed.Tally
	Reason string `json:"reason,omitempty"`
}

// surprise returns an error unless the old etcd has shown its bug, or the new one has shown that it is fixed.
func (r row) surprise() error {
	if r.Etcd == "old" && r.Failed > 0 || r.Etcd == "new" && r.Failed == 0 && r.Passed > 0 {
		return nil
	}
	return fmt.Errorf("%s with the %s etcd: unexpectedly, %d of %d trials have passed and %d have failed",
		r.Sample, r.Etcd, r.Passed, r.Trials(), r.Failed)
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(stderr)
	onlyBuild := fs.Bool("build", false, "only build the guests of the samples, in "+quick.BuildDir)
	trials := fs.Int("n", 3, "number of trials of each sample and version")
	asJSON, err := result.ParseFlags(fs, args, func() error {
		if *trials < 1 {
			return errors.New("-n must be at least 1")
		}
		return nil
	})
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, guestDir, debianEtcd, quick.DebianSQLite, "mke2fs", "cpio")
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

// hunt runs each sample with both versions.
func hunt(ctx context.Context, trials int, progress io.Writer) (rows []row, err error) {
	if err := errors.Join(os.RemoveAll(reportsDir), os.MkdirAll(reportsDir, 0o755)); err != nil {
		return nil, err
	}
	lab, err := labrun.NewScratch(ctx, "", name, 2)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	for _, sample := range []string{"etcd-lease", "etcd-watch"} {
		for _, version := range []string{"old", "new"} {
			file, out := filepath.Join(quick.SamplesDir, sample+".yaml"), filepath.Join(reportsDir, sample+"-"+version)
			fmt.Fprintf(progress, "\n$ fermata campaign run %s --set ETCD=%s\n", file, version)
			c, err := lab.Campaign(ctx, progress, file, out, "--set", "ETCD="+version, "--repeat", strconv.Itoa(trials))
			if err != nil {
				return nil, err
			}
			rows = append(rows, row{Sample: sample, Etcd: version, Tally: c.Tally, Reason: c.Plans[0].Reason})
		}
	}
	return rows, nil
}

var columns = []result.Column[row]{
	{Name: "SAMPLE", Cell: func(r row) string { return r.Sample }},
	{Name: "ETCD", Cell: func(r row) string { return r.Etcd }},
	{Name: "PASSED", Cell: func(r row) string { return strconv.Itoa(r.Passed) }},
	{Name: "FAILED", Cell: func(r row) string { return strconv.Itoa(r.Failed) }},
	{Name: "INCONCLUSIVE", Cell: func(r row) string { return strconv.Itoa(r.Inconclusive) }},
	{Name: "REASON", Cell: func(r row) string { return cmp.Or(r.Reason, "-") }},
}
