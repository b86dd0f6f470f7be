// Command tcp measures what the programs in a guest get from the network: the throughput and the round trip of one
// TCP connection, and the time of the demo's MPI job. It compares guests on the two nodes of a lab with plain QEMU on
// TAP devices and one Linux bridge, whose cards have all offloads.
//
// Each round boots the guests of all arms, one arm after the other and in random order.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "tcp"

func main() { os.Exit(result.Main(name, run)) }

// The arms that have a name. Any other arm is a number: the MTU of a network of the fabric.
const (
	armTaps    = "taps"    // plain QEMU
	armDefault = "default" // a network without settings
	armBridged = "bridged" // a network that is a bridge; all guests are on one node, as in armTaps
)

type options struct {
	arms                 []string
	n, times, iterations int
	length               time.Duration
	json                 bool
	scratch, guestDir    string
	fermata              string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "run one short round: shows that the experiment works, but measures nothing")
	arms := fs.String("arms", "taps,default,1500,bridged", "`list` of taps, default, bridged, and MTUs")
	fs.IntVar(&o.n, "n", 3, "number of rounds")
	fs.IntVar(&o.times, "times", 2, "measurements of TCP in each round")
	fs.DurationVar(&o.length, "length", time.Second, "duration of each stream")
	fs.IntVar(&o.iterations, "iterations", 50, "iterations of the MPI job, in the arms taps and default; 0: none")
	fs.StringVar(&o.scratch, "dir", "/dev/shm", "`directory` for the lab")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` of the guests' image")
	fs.StringVar(&o.fermata, "fermata", "", "absolute `path` of the binary to measure (default: build one)")
	o.json, err = result.ParseFlags(fs, args, func() error {
		o.arms = strings.Split(*arms, ",")
		if *quick {
			o.n, o.times, o.iterations, o.length = 1, 1, 0, 50*time.Millisecond
		}
		var errs []error
		for _, a := range o.arms {
			if _, err := strconv.ParseUint(a, 10, 16); err != nil && a != armTaps && a != armDefault && a != armBridged {
				errs = append(errs, fmt.Errorf("-arms: %q is neither taps, default, bridged nor an MTU", a))
			}
		}
		if o.n < 1 || o.times < 1 || o.iterations < 0 || o.length < time.Millisecond {
			errs = append(errs, errors.New("want at least 1 for -n and -times, 0 for -iterations, and 1ms for -length"))
		}
		return errors.Join(errs...)
	})
	return o, err
}

// app returns the guests of an arm.
func (o options) app(arm string) guests.Cluster {
	app := guests.Cluster{Count: 2, Tick: time.Hour}
	app.Kernel = fmt.Sprintf("fermata.flow=%d,%d", o.times, o.length.Milliseconds())
	if o.iterations > 0 && (arm == armTaps || arm == armDefault) {
		app.Count, app.Work, app.MPI = 4, guests.RunMPI, guests.DemoMPI()
		app.MPI.Iterations = o.iterations
	}
	return app
}

// row holds the measurements of one arm.
type row struct {
	Arm         string        `json:"arm"`
	MBPerS      result.Sample `json:"mb_per_s"`
	RoundTripUS result.Sample `json:"round_trip_us"`
	MPIS        result.Sample `json:"mpi_s,omitempty"` // four guests, without the start of the ranks
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir, "unshare", "ip")
	if err != nil {
		return err
	}
	note := result.Notes(stderr)
	lab, err := labrun.NewScratchOf(ctx, o.scratch, name, 2, func(l *labrun.Lab) {
		l.Args = append(l.Args, "--bridge", bridgeName)
		if o.fermata != "" {
			l.Fermata = o.fermata
		}
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	for _, arm := range o.arms {
		doc.Rows = append(doc.Rows, row{Arm: arm})
	}
	for round := range o.n {
		for _, i := range rand.Perm(len(doc.Rows)) {
			r := &doc.Rows[i]
			if err := measure(ctx, o, lab, r); err != nil {
				return fmt.Errorf("arm %s: %w", r.Arm, err)
			}
			note("round %d of %d, %s: %s MB/s, %s µs", round+1, o.n, r.Arm, r.MBPerS, r.RoundTripUS)
		}
	}
	doc.Goals = goals(doc.Rows)
	return doc.Print(stdout, o.json, columns())
}

// roundBudget limits the time from the boot of an arm's guests to their last result.
const roundBudget = 10 * time.Minute

// measure boots the guests of an arm, and adds what the first one reports to r.
func measure(ctx context.Context, o options, lab *labrun.Scratch, r *row) (err error) {
	app, boot := o.app(r.Arm), bootInLab
	if r.Arm == armTaps {
		boot = bootOnTaps
	}
	running, err := boot(ctx, lab, o.guestDir, r.Arm, app)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, running.end()) }()
	var got row
	err = labrun.Poll(ctx, roundBudget, "the guests' results", func() (bool, error) {
		console, err := running.console()
		got = resultsOn(console)
		return len(got.MBPerS) == o.times && (app.Work == guests.Idle || len(got.MPIS) > 0), err
	})
	r.MBPerS, r.RoundTripUS = append(r.MBPerS, got.MBPerS...), append(r.RoundTripUS, got.RoundTripUS...)
	r.MPIS = append(r.MPIS, got.MPIS...)
	return err
}

func resultsOn(console []byte) (r row) {
	labrun.Each(console, func(l guests.Line) {
		switch body := l.Body.(type) {
		case guests.Flow:
			r.MBPerS = append(r.MBPerS, body.BytesPerS/1e6)
			r.RoundTripUS = append(r.RoundTripUS, float64(body.RoundTrip)*1e6)
		case guests.MPIDone: // the guest repeats this line
			r.MPIS = result.Sample{float64(body.Seconds)}
		}
	})
	return r
}

func goals(rows []row) []result.Goal {
	i := slices.IndexFunc(rows, func(r row) bool { return r.Arm == armDefault })
	j := slices.IndexFunc(rows, func(r row) bool { return r.Arm == armTaps })
	if i < 0 || j < 0 {
		return nil
	}
	ours, taps := rows[i], rows[j]
	all := []result.Goal{
		result.AtLeast("throughput over that on taps", 0.8, ours.MBPerS.Median()/taps.MBPerS.Median()),
		result.AtMost("round trip over that on taps", 1.25, ours.RoundTripUS.Median()/taps.RoundTripUS.Median()),
	}
	if len(ours.MPIS) > 0 {
		all = append(all, result.AtMost("time of the MPI job over that on taps", 1.1, ours.MPIS.Median()/taps.MPIS.Median()))
	}
	return all
}

func columns() []result.Column[row] {
	return []result.Column[row]{
		{Name: "ARM", Cell: func(r row) string { return r.Arm }},
		{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.MBPerS)) }},
		{Name: "MB/s", Cell: func(r row) string { return r.MBPerS.String() }},
		{Name: "ROUND TRIP µs", Cell: func(r row) string { return r.RoundTripUS.String() }},
		{Name: "MPI s", Cell: func(r row) string { return r.MPIS.String() }},
	}
}
