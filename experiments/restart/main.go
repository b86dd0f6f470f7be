// Command restart measures how soon a guest is back: the time from the command until its next line on the console.
//
// The guest's memory is almost full of incompressible data, and it rewrites 16 MiB of it at 20 MiB/s. Its checkpoint
// and the image of a plain QEMU are on tmpfs. The peers are the start of a QEMU that loads nothing, a QEMU with
// -incoming, and a plain copy of the image to another file. The experiment also times the first checkpoint after a
// restart, and the same with --full.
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

const name = "restart" // also of the cluster

// leastMiB is the smallest guest that has room for ballast.
const leastMiB = 160

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	n                 int
	sizesMiB          []int
	json              bool
	guestDir, scratch string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "restart a small guest once: shows that the experiment works, but measures little")
	sizes := fs.String("memory", "512,2048", "`list` of the guest's sizes, in MiB")
	fs.IntVar(&o.n, "n", 5, "number of measurements of each arm")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/dev/shm", "`directory` for all files")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if *quick {
			o.n, *sizes = 1, strconv.Itoa(leastMiB)
		}
		for size := range strings.SplitSeq(*sizes, ",") {
			mib, err := strconv.Atoi(size)
			if err != nil || mib < leastMiB {
				return fmt.Errorf("-memory %s: want numbers from %d on", *sizes, leastMiB)
			}
			o.sizesMiB = append(o.sizesMiB, mib)
		}
		if o.n < 1 {
			return errors.New("-n must be at least 1")
		}
		return nil
	})
	return o, err
}

// row holds the measurements with one size of the guest.
type row struct {
	MemoryMiB  int           `json:"memory_mib"`
	BareMS     result.Sample `json:"bare_ms"` // until the monitor of a QEMU answers
	CopyMS     result.Sample `json:"copy_ms"`
	IncomingMS result.Sample `json:"incoming_ms"`
	RestartMS  result.Sample `json:"restart_ms"`
	RollbackMS result.Sample `json:"rollback_ms"`
	BranchMS   result.Sample `json:"branch_ms"`
	// Until the first checkpoint of an incarnation is durable:
	NextMS result.Sample `json:"next_ms"`
	FullMS result.Sample `json:"full_ms"`
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir, "cp", "cat")
	if err != nil {
		return err
	}
	for _, mib := range o.sizesMiB {
		r, err := measure(ctx, o, mib, result.Notes(stderr))
		if err != nil {
			return fmt.Errorf("%d MiB: %w", mib, err)
		}
		doc.Rows = append(doc.Rows, r)
		doc.Goals = append(doc.Goals,
			result.AtMost(fmt.Sprintf("%d MiB: restart over plain copy", mib), 1.3, r.RestartMS.Median()/r.CopyMS.Median()))
	}
	return doc.Print(stdout, o.json, columns)
}

var columns = []result.Column[row]{
	{Name: "MiB", Cell: func(r row) string { return strconv.Itoa(r.MemoryMiB) }},
	{Name: "BARE ms", Cell: func(r row) string { return r.BareMS.String() }},
	{Name: "COPY ms", Cell: func(r row) string { return r.CopyMS.String() }},
	{Name: "INCOMING ms", Cell: func(r row) string { return r.IncomingMS.String() }},
	{Name: "RESTART ms", Cell: func(r row) string { return r.RestartMS.String() }},
	{Name: "ROLLBACK ms", Cell: func(r row) string { return r.RollbackMS.String() }},
	{Name: "BRANCH ms", Cell: func(r row) string { return r.BranchMS.String() }},
	{Name: "NEXT CHECKPOINT ms", Cell: func(r row) string { return r.NextMS.String() }},
	{Name: "WITH --full ms", Cell: func(r row) string { return r.FullMS.String() }},
	{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.RestartMS)) }},
}
