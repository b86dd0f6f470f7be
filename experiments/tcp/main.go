// Command tcp measures what the programs in a guest get from the network: the throughput and the round trip of one
// TCP connection, and the time of the demo's MPI job. It compares guests on the two nodes of a lab with plain QEMU on
// TAP devices and one Linux bridge, whose cards have all offloads.
//
// Arms with bare guests show the limit of the network itself, and the processor time of the data planes. Further arms
// run another binary of Fermata, in a lab of its own.
//
// The transport kernel is compared with plain QEMU on bridges and VXLAN. With -every, a round gives one mean for an
// interval with one checkpoint. Further arms measure how long a barrier pauses eight guests that fill the network.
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
	"strconv"
	"strings"
	"time"

	"fermata/experiments/internal/bare"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "tcp"

func main() { os.Exit(result.Main(name, run)) }

// baseline is the commit that the goals for the data plane refer to.
const baseline = "78b78aa6"

type options struct {
	arms                 []string
	n, times, iterations int
	length, every        time.Duration
	json                 bool
	scratch, guestDir    string
	fermata, other       string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "run one short round: shows that the experiment works, but measures nothing")
	arms := fs.String("arms", "taps,default,1500,bridged,bare-taps,bare-default,other-bare-default",
		"`list` of taps, vxlan, default, kernel, bridged, and MTUs. With bare- before one, the guests touch no payload. "+
			"With pause- instead, eight such guests get checkpoints. "+
			"With other- before all that, the binary is that of -other")
	fs.IntVar(&o.n, "n", 3, "number of rounds")
	fs.IntVar(&o.times, "times", 2, "measurements of TCP or of the pause in each round")
	fs.DurationVar(&o.length, "length", time.Second, "duration of each stream")
	fs.DurationVar(&o.every, "every", 0, "measure one such `interval` between checkpoints in each round, and no MPI job")
	fs.IntVar(&o.iterations, "iterations", 50, "iterations of the MPI job, in the arms taps and default; 0: none")
	fs.StringVar(&o.scratch, "dir", "/dev/shm", "`directory` for the lab")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` of the guests' image")
	fs.StringVar(&o.fermata, "fermata", "", "absolute `path` of the binary to measure (default: build one)")
	fs.StringVar(&o.other, "other", baseline, "`commit` or path of the binary to compare with")
	o.json, err = result.ParseFlags(fs, args, func() error {
		o.arms = strings.Split(*arms, ",")
		if *quick {
			o.n, o.times, o.iterations, o.length = 1, 1, 0, 50*time.Millisecond
		}
		var errs []error
		for _, a := range o.arms {
			_, err := parseArm(a)
			errs = append(errs, err)
		}
		if o.every < 0 {
			errs = append(errs, errors.New("-every must not be negative"))
		}
		if o.length > bare.MaxLength {
			errs = append(errs, fmt.Errorf("want at most %s for -length", bare.MaxLength))
		}
		if o.n < 1 || o.times < 1 || o.iterations < 0 || o.length < time.Millisecond {
			errs = append(errs, errors.New("want at least 1 for -n and -times, 0 for -iterations, and 1ms for -length"))
		}
		return errors.Join(errs...)
	})
	return o, err
}

// row holds the measurements of one arm.
type row struct {
	Arm         string        `json:"arm"`
	MBPerS      result.Sample `json:"mb_per_s,omitempty"`
	RoundTripUS result.Sample `json:"round_trip_us,omitempty"`
	MPIS        result.Sample `json:"mpi_s,omitempty"` // four guests, without the start of the ranks
	// PlaneSPerGB is the processor time of both data planes for the streams of bare guests, once for each round.
	PlaneSPerGB result.Sample `json:"data_plane_s_per_gb,omitempty"`
	PauseMS     result.Sample `json:"pause_ms,omitempty"` // the longest of each checkpoint
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir, "unshare", "ip", bare.Compiler)
	if err != nil {
		return err
	}
	note := result.Notes(stderr)
	b := bench{options: o}
	defer func() { err = errors.Join(err, b.end()) }()
	if err := b.start(ctx); err != nil {
		return err
	}
	for _, arm := range o.arms {
		doc.Rows = append(doc.Rows, row{Arm: arm})
	}
	for round := range o.n {
		for _, i := range rand.Perm(len(doc.Rows)) {
			r := &doc.Rows[i]
			if err := b.measure(ctx, r); err != nil {
				return fmt.Errorf("arm %s: %w", r.Arm, err)
			}
			note("round %d of %d, %s: %s MB/s, %s µs, pause %s ms", round+1, o.n, r.Arm, r.MBPerS, r.RoundTripUS, r.PauseMS)
		}
	}
	doc.Goals = goals(doc.Rows)
	return doc.Print(stdout, o.json, columns())
}

func goals(rows []row) (all []result.Goal) {
	byArm := map[string]row{}
	for _, r := range rows {
		byArm[r.Arm] = r
	}
	compare := func(goal func(string, float64, float64) result.Goal, name string, limit float64, a, b result.Sample) {
		if len(a) > 0 && len(b) > 0 {
			all = append(all, goal(name, limit, a.Median()/b.Median()))
		}
	}
	ours, taps := byArm[netDefault], byArm[netTaps]
	compare(result.AtLeast, "throughput over that on taps", 0.8, ours.MBPerS, taps.MBPerS)
	compare(result.AtMost, "round trip over that on taps", 1.25, ours.RoundTripUS, taps.RoundTripUS)
	compare(result.AtMost, "time of the MPI job over that on taps", 1.1, ours.MPIS, taps.MPIS)
	ours, other := byArm[prefixBare+netDefault], byArm[prefixOther+prefixBare+netDefault]
	const overOther = " of bare guests over that with the other binary"
	compare(result.AtMost, "processor time for a byte"+overOther, 0.65, ours.PlaneSPerGB, other.PlaneSPerGB)
	compare(result.AtLeast, "throughput"+overOther, 1.25, ours.MBPerS, other.MBPerS)
	compare(result.AtMost, "round trip"+overOther, 1, ours.RoundTripUS, other.RoundTripUS)
	for _, prefix := range []string{"", prefixBare} {
		ours, plain := byArm[prefix+netKernel], byArm[prefix+netVXLAN]
		over := " of " + ours.Arm + " over that of " + plain.Arm
		compare(result.AtLeast, "throughput"+over, 0.95, ours.MBPerS, plain.MBPerS)
		compare(result.AtMost, "round trip"+over, 1.1, ours.RoundTripUS, plain.RoundTripUS)
	}
	compare(result.AtMost, "pause with the transport kernel over that of the switch's barrier", 1.5,
		byArm[prefixPause+netKernel].PauseMS, byArm[prefixPause+netDefault].PauseMS)
	return all
}

func columns() []result.Column[row] {
	return []result.Column[row]{
		{Name: "ARM", Cell: func(r row) string { return r.Arm }},
		{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.MBPerS)) }},
		{Name: "MB/s", Cell: func(r row) string { return r.MBPerS.String() }},
		{Name: "ROUND TRIP µs", Cell: func(r row) string { return r.RoundTripUS.String() }},
		{Name: "MPI s", Cell: func(r row) string { return r.MPIS.String() }},
		{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.PlaneSPerGB)) }},
		{Name: "DATA PLANES s/GB", Cell: func(r row) string { return r.PlaneSPerGB.String() }},
		{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.PauseMS)) }},
		{Name: "PAUSE ms", Cell: func(r row) string { return r.PauseMS.String() }},
	}
}
