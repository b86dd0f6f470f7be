// Command deploy measures how soon guests answer that are started from one image, or restarted from
// one checkpoint, when the repository is slow.
//
// With lazy disks, the guests run at once. The peer is Fermata with --eager-disks, which first copies
// the image to the node, once for all guests. The node's cache is empty before each measurement.
//
// The guests boot from a RAM disk. Before they answer, all read the same 16 MiB from all over their
// disks; this amount (-read) largely decides the result. Each writes 64 MiB before the checkpoint. The
// times include the boot, and the bytes include memory, metadata and background copying.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "deploy"

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	n        int
	counts   []int // numbers of guests
	imageMiB int
	readMiB  int // what each guest reads before it answers
	writeMiB int // what each guest writes before the checkpoint
	rateMB   int
	json     bool
	guestDir string
	scratch  string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "run a single small round: shows that the experiment works, but measures little")
	fs.IntVar(&o.n, "n", 3, "number of rounds")
	counts := fs.String("guests", "1,4,8", "`numbers` of guests")
	fs.IntVar(&o.imageMiB, "image", 1024, "`MiB` of incompressible data in the image")
	fs.IntVar(&o.readMiB, "read", 16, "`MiB` that each guest reads, from all over its disk, before it answers")
	fs.IntVar(&o.writeMiB, "write", 64, "`MiB` that each guest writes to the start of its disk before the checkpoint")
	fs.IntVar(&o.rateMB, "rate", 100, "`MB` per second that can be read from the repository")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/var/tmp", "`directory` for all files, on a disk")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if *quick {
			o.n, *counts, o.imageMiB, o.readMiB, o.writeMiB, o.rateMB = 1, "1", 32, 2, 16, 1000
		}
		for text := range strings.SplitSeq(*counts, ",") {
			count, err := strconv.Atoi(text)
			if err != nil || count < 1 {
				return fmt.Errorf("-guests %s: want positive numbers", *counts)
			}
			o.counts = append(o.counts, count)
		}
		if min(o.n, o.readMiB, o.writeMiB, o.rateMB) < 1 || o.imageMiB < o.readMiB+o.writeMiB {
			return errors.New("-n, -read, -write and -rate must be 1 or more, and -image at least -read plus -write")
		}
		return nil
	})
	return o, err
}

// row compares the two arms for one operation.
type row struct {
	Guests    int    `json:"guests"`
	Operation string `json:"operation"` // start or restart
	Eager     arm    `json:"eager"`
	Lazy      arm    `json:"lazy"`
}

// arm holds measurements, which all begin with the command.
type arm struct {
	RunS    result.Sample `json:"run_s"`    // until all guests run
	AnswerS result.Sample `json:"answer_s"` // until the last guest has answered
	ReadMiB result.Sample `json:"read_mib"` // from the repository until then, including memory and metadata
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir)
	if err != nil {
		return err
	}
	x := &rig{options: o}
	defer func() { err = errors.Join(err, x.steps.Run(ctx, answerBudget)) }()
	if err := x.prepare(ctx); err != nil {
		return err
	}
	note := result.Notes(stderr)
	for _, count := range o.counts {
		start, restart := row{Guests: count, Operation: "start"}, row{Guests: count, Operation: "restart"}
		for round := range o.n {
			if err := x.round(ctx, &start, &restart); err != nil {
				return fmt.Errorf("%d guests: %w", count, err)
			}
			note("%d guests: round %d of %d", count, round+1, o.n)
		}
		doc.Rows = append(doc.Rows, start, restart)
	}
	for _, r := range doc.Rows {
		what := fmt.Sprintf("%s of %d: ", r.Operation, r.Guests)
		doc.Goals = append(doc.Goals,
			result.AtLeast(what+"time until the last answer, eager over lazy", 5, r.Eager.AnswerS.Median()/r.Lazy.AnswerS.Median()),
			result.AtMost(what+"bytes read, lazy over eager", 0.1, r.Lazy.ReadMiB.Median()/r.Eager.ReadMiB.Median()))
	}
	return doc.Print(stdout, o.json, []result.Column[row]{
		{Name: "GUESTS", Cell: func(r row) string { return strconv.Itoa(r.Guests) }},
		{Name: "OPERATION", Cell: func(r row) string { return r.Operation }},
		{Name: "EAGER: RUN s", Cell: func(r row) string { return r.Eager.RunS.String() }},
		{Name: "ANSWER s", Cell: func(r row) string { return r.Eager.AnswerS.String() }},
		{Name: "READ MiB", Cell: func(r row) string { return r.Eager.ReadMiB.String() }},
		{Name: "LAZY: RUN s", Cell: func(r row) string { return r.Lazy.RunS.String() }},
		{Name: "ANSWER s", Cell: func(r row) string { return r.Lazy.AnswerS.String() }},
		{Name: "READ MiB", Cell: func(r row) string { return r.Lazy.ReadMiB.String() }},
		{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.Lazy.RunS)) }},
	})
}
