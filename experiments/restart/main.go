// Command restart measures how soon guests are back: the time from the command until their next line on the console.
// It has nine parts, each with its own rows:
//
//	sizes    One guest whose memory is almost full of incompressible data, and that rewrites 16 MiB of it at 20 MiB/s.
//	         Its checkpoint and the images of plain QEMUs are in the page cache. The peers are a QEMU that finds its
//	         memory in place, -incoming, -loadvm, mapped-ram of a newer QEMU, and a plain copy of the image.
//	defaults The same guest with anonymous memory, as on a new KVM node, and a restart without flags. The peer is the
//	         first of these.
//	slow     The same with a repository and an image that deliver 100 MB/s.
//	cluster  Five such guests of 256 MiB as a branch, and three of them rolled back in place.
//	work     What a guest that rewrites 512 MiB as fast as it can gets done in the 30 s after the command.
//	storage  A first checkpoint and an eager restart, on the disk and without help from the page cache, with one worker
//	         and with all. The peers are a direct write and read, and mapped-ram with multifd.
//	floors   The agent's processor time for the same two, beside that of the stages that they cannot do without. The
//	         experiment itself takes the guest's memory through these stages, with one thread for each processor.
//	rollback Only the repeated rollback of three guests, with the agent's processor time.
//	eager    An eager restart of 1 GiB from the page cache, with each kind of memory.
//
// In the last three parts, the binary of -other takes turns with the one that is measured.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"fermata/experiments/internal/release"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "restart" // also of the cluster

// leastMiB is the smallest guest that has room for ballast.
const leastMiB = 160

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	n                        int
	sizesMiB                 []int
	parts                    []string
	work                     time.Duration
	json                     bool
	guestDir, scratch, newer string
	fermata, other           string
}

var parts = map[string]func(context.Context, options, *document) error{
	"sizes": measureSizes, "slow": measureSlow, "cluster": measureCluster, "work": measureWork,
	"storage": measureStorage, "floors": measureFloors, "rollback": measureRollback,
	"defaults": measureDefaults, "eager": measureEager,
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "restart a small guest once: shows that the experiment works, but measures little")
	sizes := fs.String("memory", "512,4096", "`list` of the guest's sizes, in MiB; most parts use only the first")
	chosen := fs.String("parts", "sizes,slow,cluster,work", "`list` of the parts to run")
	fs.IntVar(&o.n, "n", 3, "number of measurements of each arm; fast arms have three times as many")
	fs.DurationVar(&o.work, "work", 30*time.Second, "`time` for which the part work counts")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", os.TempDir(), "`directory` for repositories and images")
	fs.StringVar(&o.newer, "qemu-newer", "build/qemu-newer/"+result.QEMU, "`binary` with mapped-ram; empty: none")
	fs.StringVar(&o.fermata, "fermata", "", "absolute path of the `binary` to measure; default: build one")
	fs.StringVar(&o.other, "other", "", "`commit` or path of a binary with which some parts compare it")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if *quick {
			o.n, *sizes, *chosen, o.newer = 1, strconv.Itoa(leastMiB), "sizes", ""
		}
		for size := range strings.SplitSeq(*sizes, ",") {
			mib, err := strconv.Atoi(size)
			if err != nil || mib < leastMiB {
				return fmt.Errorf("-memory %s: want numbers from %d on", *sizes, leastMiB)
			}
			o.sizesMiB = append(o.sizesMiB, mib)
		}
		o.parts = strings.Split(*chosen, ",")
		if slices.ContainsFunc(o.parts, func(p string) bool { return parts[p] == nil }) {
			return fmt.Errorf("-parts %s: want some of %s", *chosen, strings.Join(slices.Sorted(maps.Keys(parts)), ", "))
		}
		if o.n < 1 {
			return errors.New("-n must be at least 1")
		}
		return nil
	})
	return o, err
}

// row holds the measurements of one arm.
type row struct {
	Part      string        `json:"part"`
	MemoryMiB int           `json:"memory_mib"` // of each guest
	Arm       string        `json:"arm"`
	Unit      string        `json:"unit"`
	Values    result.Sample `json:"values"`
}

// document collects the rows and goals.
type document struct {
	result.Document[row]
	note func(string, ...any)
}

// series is the part of a document for one part and size.
type series struct {
	*document
	part string
	mib  int
}

func (s series) find(arm string) int {
	return slices.IndexFunc(s.Rows, func(r row) bool { return r.Part == s.part && r.MemoryMiB == s.mib && r.Arm == arm })
}

func (s series) add(arm, unit string, value float64) {
	if s.find(arm) < 0 {
		s.Rows = append(s.Rows, row{Part: s.part, MemoryMiB: s.mib, Arm: arm, Unit: unit})
	}
	r := &s.Rows[s.find(arm)]
	r.Values = append(r.Values, value)
}

func (s series) since(arm string, begun time.Time) {
	s.add(arm, "ms", result.Milliseconds(time.Since(begun)))
}

func (s series) median(arm string) float64 { return s.Rows[s.find(arm)].Values.Median() }

func (s series) atMost(what string, limit, got float64) {
	s.Goals = append(s.Goals, result.AtMost(fmt.Sprintf("%s, %d MiB: %s", s.part, s.mib, what), limit, got))
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc := &document{note: result.Notes(stderr)}
	if doc.Document, err = labrun.Begin[row](ctx, name, o.guestDir, "cp", "cat", "qemu-img"); err != nil {
		return err
	}
	if o.other, err = release.Find(ctx, o.other); err != nil {
		return err
	}
	for _, part := range o.parts {
		if err := parts[part](ctx, o, doc); err != nil {
			return fmt.Errorf("%s: %w", part, err)
		}
	}
	return doc.Print(stdout, o.json, columns)
}

var columns = []result.Column[row]{
	{Name: "PART", Cell: func(r row) string { return r.Part }},
	{Name: "MiB", Cell: func(r row) string { return strconv.Itoa(r.MemoryMiB) }},
	{Name: "ARM", Cell: func(r row) string { return r.Arm }},
	{Name: "VALUE", Cell: func(r row) string { return r.Values.String() + " " + r.Unit }},
	{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.Values)) }},
}
