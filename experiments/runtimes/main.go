// Command runtimes proves that a program sees the same in a guest as under Docker or Apptainer.
//
// A probe prints what it can see. The directory answers has what it prints in each image under the real Docker, Podman
// and Apptainer. The command runs it under Fermata in several ways, and demands the same answers, except for the
// differences that the manual lists. With -ask or -renew, it asks the real run-times instead. README.md has more.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "runtimes"

// quick is what CI always runs. Each image runs as an entry point and by exec, and in these further ways.
var quick = map[string][]way{
	"scratch": nil, "user-unknown": nil, "home-dangling": nil, "workdir-missing": nil, "entry-empty": nil,
	"sif-bare-environment": nil, "sif-bare-app": nil,
	"user-name":      {jobEntry},
	"variables-dash": {jobCommand, jobSrun, jobSSH},
	"sif-bare-path":  {runCommand},
}

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	images          []image
	trials          map[trial]bool
	ask             bool
	renew, guestDir string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	patterns := fs.String("images", "*", "`patterns` for the names of images, with commas between them")
	ways := fs.String("ways", "", fmt.Sprint("some `ways` of ", allWays, ", with commas between them (default: all)"))
	sample := fs.Bool("quick", false, "run only ten images, and few of them in jobs")
	fs.BoolVar(&o.ask, "ask", false, "check that the real run-times still give the recorded answers")
	fs.StringVar(&o.renew, "renew", "", "write the answers of the real run-times to this `directory`")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel")
	if err := fs.Parse(args); err != nil {
		return o, err
	} else if fs.NArg() > 0 {
		return o, fmt.Errorf("unexpected argument %q", fs.Arg(0))
	}
	chosen := allWays
	if *ways != "" {
		chosen = nil
		for word := range strings.SplitSeq(*ways, ",") {
			if chosen = append(chosen, way(word)); !slices.Contains(allWays, way(word)) {
				return o, fmt.Errorf("the way %q is not among %s", word, allWays)
			}
		}
	}
	if o.images, err = readImages(strings.Split(*patterns, ",")); err != nil {
		return o, err
	}
	if *sample {
		o.images = slices.DeleteFunc(o.images, func(i image) bool { _, is := quick[i.name]; return !is })
	}
	o.trials = map[trial]bool{}
	for _, i := range o.images {
		for _, w := range chosen {
			if !*sample || w == upEntry || w == upExec || slices.Contains(quick[i.name], w) {
				o.trials[trial{i.name, w}] = true
			}
		}
	}
	if len(o.trials) == 0 {
		return o, errors.New("the flags leave nothing to run")
	}
	o.guestDir, err = filepath.Abs(o.guestDir)
	return o, err
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return &result.UsageError{Err: err}
	}
	kernel, _ := guests.ImageFiles(o.guestDir)
	programs := []string{result.QEMU, labrun.Setpriv, "go", "gcc", "busybox", "mksquashfs", "mke2fs", "nsenter"}
	if err := result.Need(programs, kernel); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "fermata-images-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	w := workshop{dir, o.guestDir, result.Notes(stdout)}
	if err := w.build(ctx, o.images); err != nil {
		return err
	}
	if o.ask || o.renew != "" {
		return w.askAgain(ctx, o.images, o.renew)
	}
	return w.compare(ctx, o.images, o.trials, stdout)
}
