// Command pacing measures what it costs and what it gains that agents yield to guests while they
// store a checkpoint (package nodeagent/pacer).
//
// Each load runs in two labs, one with pacing and one without, which take turns. The cost is the
// time until a checkpoint is durable and the processor time until then. The gain is that the
// guests' streams stall less.
//
// A lab takes six full checkpoints into an empty repository, each followed by an incremental one. The
// idle guest has 512 MiB, has filled half of it, and sleeps. The writing one also rewrites 64 MiB at
// 20 MiB/s. Streaming are two guests on two nodes, which send each other 60 datagrams a second on each
// of three wires. Processor time is that of all daemons and guests; "added" is that time minus what
// they use in as much time without a checkpoint.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "pacing"

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	n        int
	rounds   int
	loads    []load
	json     bool
	guestDir string
	scratch  string
}

func parseOptions(args []string, complaints io.Writer) (options, error) {
	o := options{loads: []load{idle, writing, streaming}}
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "take two checkpoints under one load: shows that the experiment works, but measures little")
	fs.IntVar(&o.n, "n", 6, "number of full checkpoints in each lab; an incremental one follows each")
	fs.IntVar(&o.rounds, "rounds", 3, "number of labs for each load, with pacing and without")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/dev/shm", "`directory` for all files")
	var err error
	o.json, err = result.ParseFlags(fs, args, func() error {
		if *quick {
			light := streaming
			light.app.Canary.Rate = 15 // leaves the processors to the agents
			o.n, o.rounds, o.loads = 1, 1, []load{light}
		}
		if o.n < 1 || o.rounds < 1 {
			return errors.New("-n and -rounds: want 1 or more")
		}
		return nil
	})
	return o, err
}

// cost holds the measurements of one kind of checkpoint.
type cost struct {
	DurableMS result.Sample `json:"durable_ms"`
	CPUMS     result.Sample `json:"cpu_ms"` // of daemons and guests, from the command until durable
	// AddedMS is CPUMS minus what they use in as much time without a checkpoint, measured just before it.
	AddedMS result.Sample `json:"added_cpu_ms"`
}

// row holds the measurements of one load, with pacing or without.
type row struct {
	Load        string `json:"load"`
	Paced       bool   `json:"paced"`
	Full        cost   `json:"full"` // all memory into an empty repository
	Incremental cost   `json:"incremental"`

	// These have one value for each lab.
	PauseMS result.Sample `json:"longest_pause_ms"`
	StallMS result.Sample `json:"longest_stall_ms,omitempty"` // of any stream; only if the load has streams
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir)
	if err != nil {
		return err
	}
	note := result.Notes(stderr)
	for _, l := range o.loads {
		rows := []row{{Load: l.name, Paced: true}, {Load: l.name}}
		for round := range o.rounds {
			note("%s: round %d of %d", l.name, round+1, o.rounds)
			for i := range rows {
				if err := measure(ctx, o, l, &rows[(round+i)%len(rows)]); err != nil {
					return fmt.Errorf("%s: %w", l.name, err)
				}
			}
		}
		doc.Rows = append(doc.Rows, rows...)
		doc.Goals = append(doc.Goals, goals(l, rows[0], rows[1])...)
	}
	return doc.Print(stdout, o.json, columns())
}

const (
	// moreCPU bounds the processor time with pacing, relative to that without.
	moreCPU = 1.2
	// stallMS is how much longer than the longest pause a stream may stall, as in experiments/loss.
	stallMS = 50
)

// goals compares the medians of a load with pacing and without.
func goals(l load, paced, unpaced row) []result.Goal {
	compare := func(kind string, with, without cost) []result.Goal {
		what := l.name + ", " + kind + ": "
		return []result.Goal{
			result.AtMost(what+"time until durable, paced / unpaced", l.slower, with.DurableMS.Median()/without.DurableMS.Median()),
			result.AtMost(what+"processor time, paced / unpaced", moreCPU, with.CPUMS.Median()/without.CPUMS.Median()),
		}
	}
	all := append(compare("full", paced.Full, unpaced.Full), compare("incremental", paced.Incremental, unpaced.Incremental)...)
	if len(paced.StallMS) == 0 {
		return all
	}
	var beyond float64
	for lab, stall := range paced.StallMS {
		beyond = max(beyond, stall-paced.PauseMS[lab])
	}
	return append(all, result.AtMost(l.name+", paced: longest stall beyond the longest pause, ms", stallMS, beyond))
}

func columns() []result.Column[row] {
	return []result.Column[row]{
		{Name: "LOAD", Cell: func(r row) string { return r.Load }},
		{Name: "PACED", Cell: func(r row) string { return strconv.FormatBool(r.Paced) }},
		{Name: "FULL ms", Cell: func(r row) string { return r.Full.DurableMS.String() }},
		{Name: "CPU ms", Cell: func(r row) string { return r.Full.CPUMS.String() }},
		{Name: "ADDED ms", Cell: func(r row) string { return r.Full.AddedMS.String() }},
		{Name: "INCREMENTAL ms", Cell: func(r row) string { return r.Incremental.DurableMS.String() }},
		{Name: "CPU ms", Cell: func(r row) string { return r.Incremental.CPUMS.String() }},
		{Name: "ADDED ms", Cell: func(r row) string { return r.Incremental.AddedMS.String() }},
		{Name: "PAUSE ms", Cell: func(r row) string { return r.PauseMS.String() }},
		{Name: "STALL ms", Cell: func(r row) string { return r.StallMS.String() }},
		{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.Full.DurableMS)) }},
	}
}
