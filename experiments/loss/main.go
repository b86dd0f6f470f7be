// Command loss counts the datagrams that guests lose, receive twice or receive out of order
// while their cluster is checkpointed and rolled back many times.
//
// Every guest continuously sends numbered datagrams to every other guest, over three wires:
// UDP, bare Ethernet frames and a TCP stream. In the end, each receiver knows what it has
// missed. The arms of the experiment differ in what happens to the cluster meanwhile. In the
// last arm, the checkpoints omit frames in flight, to show that losses would be detected.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "loss"

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	n        int
	arms     []arm
	alone    time.Duration // how long guests send in addition to the time that checkpoints take
	doubled  int           // how often perCheckpoint has been doubled for a busy machine
	rate     int
	nodes    int
	guests   int
	json     bool
	guestDir string
	scratch  string
}

func parseOptions(args []string, complaints io.Writer) (options, error) {
	var o options
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "take only a few checkpoints: shows that the experiment works, but proves little")
	fs.IntVar(&o.n, "n", 100, "number of checkpoints in each arm")
	fs.IntVar(&o.rate, "rate", 60, "datagrams per second from each guest to each other guest on each wire; 0 selects the highest of 120, 60, 30 and 15 at which no stream stalls for 50 ms longer than a pause")
	fs.IntVar(&o.nodes, "nodes", 3, "number of nodes")
	fs.IntVar(&o.guests, "guests", 3, "number of guests")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/dev/shm", "`directory` for all files, about 10 MiB per checkpoint")
	var err error
	o.json, err = result.ParseFlags(fs, args, func() error {
		o.arms, o.alone = []arm{alone, running, restarts, holes}, aloneFor
		leastRate := 0
		if *quick {
			leastRate = 1 // -quick has no arms that could find the rate
			o.n, o.arms, o.alone = 4, []arm{restarts}, 8*time.Second
		}
		var errs []error
		for _, f := range []struct {
			flag         string
			value, least int
			most         int
		}{{"-n", o.n, 1, 10_000}, {"-rate", o.rate, leastRate, 10_000}, {"-nodes", o.nodes, 1, 8}, {"-guests", o.guests, 2, 16}} {
			if f.value < f.least || f.value > f.most {
				errs = append(errs, fmt.Errorf("%s %d: want %d to %d", f.flag, f.value, f.least, f.most))
			}
		}
		return errors.Join(errs...)
	})
	return o, err
}

// arm says what happens to the cluster while its guests send.
type arm string

const (
	alone    arm = "nothing"
	running  arm = "checkpoints"
	restarts arm = "checkpoints and restarts"
	holes    arm = "the same, without channel state"
)

// row holds the result for one wire in one arm.
type row struct {
	Arm         arm    `json:"arm"`
	Wire        string `json:"wire"`
	Guests      int    `json:"guests"`
	Rate        int    `json:"rate"` // wanted datagrams per second of each pair
	Checkpoints int    `json:"checkpoints"`
	Restarts    int    `json:"restarts"`
	Recorded    uint64 `json:"frames_recorded"` // frames of all wires in all checkpoints

	Sent      uint64 `json:"sent"`
	Lost      int64  `json:"lost"`
	Doubled   uint64 `json:"doubled"`
	Reordered uint64 `json:"reordered"`

	GapMS        result.Sample `json:"gap_ms"`            // for each pair, the longest time between two arrivals, by the receiver's clock
	WarmMS       result.Sample `json:"warm_ms,omitempty"` // for each guest, the additional processor time after the last restart
	LongestMS    float64       `json:"longest_ms"`        // longest pause of any guest
	Corrupt      uint64        `json:"corrupt"`           // corrupt datagrams of all wires
	Broken       uint64        `json:"broken"`            // connections of the streams
	Resets       uint64        `json:"tcp_resets"`        // connections that were reset, as counted by the guests' kernels
	Timeouts     uint64        `json:"tcp_timeouts"`      // retransmission time-outs, as counted by the guests' kernels
	Retransmits  uint64        `json:"tcp_retransmits"`   // retransmitted segments
	ThrownInside uint64        `json:"thrown_inside"`     // datagrams that a guest's own kernel dropped because a buffer was full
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
	arms := o.arms
	if o.rate == 0 {
		if doc.Rows, o.rate, err = sustain(ctx, o, note); err != nil {
			return err
		}
		arms = slices.DeleteFunc(slices.Clone(arms), func(a arm) bool { return slices.Contains(resident, a) })
	}
	for _, a := range arms {
		rows, err := measure(ctx, o, a, note)
		if err != nil {
			return fmt.Errorf("%s: %w", a, err)
		}
		doc.Rows = append(doc.Rows, rows...)
	}
	doc.Goals = goals(doc.Rows, o.rate)
	return doc.Print(stdout, o.json, columns())
}

// sustainable lists the rates to try with -rate 0, from the highest to the lowest.
var sustainable = []int{120, 60, 30, 15}

// resident lists the arms without restarts. Guests must sustain a rate in all of them.
var resident = []arm{alone, running}

// sustain measures the resident arms at decreasing rates until guests sustain one, or until
// the lowest rate. It returns all measurements, and this rate.
func sustain(ctx context.Context, o options, note func(string, ...any)) (rows []row, rate int, err error) {
	for _, o.rate = range sustainable {
		held, lowest := true, o.rate == slices.Min(sustainable)
		for _, a := range resident {
			if !held && !lowest {
				break
			}
			more, err := measure(ctx, o, a, note)
			if err != nil {
				return nil, 0, fmt.Errorf("%s: %w", a, err)
			}
			rows, held = append(rows, more...), held && sustained(more)
		}
		if held {
			break
		}
		note("  these guests do not sustain %d datagrams per second", o.rate)
	}
	return rows, o.rate, nil
}

// sustained reports whether no stream stalled for more than stallMS beyond the longest pause.
func sustained(rows []row) bool {
	return !slices.ContainsFunc(rows, func(r row) bool { return r.stall() > r.LongestMS+stallMS })
}

// stall returns the longest delay of a pair's datagrams, in milliseconds.
func (r row) stall() float64 { return max(r.GapMS.Quantile(1)-1000/float64(r.Rate), 0) }

// rowsOf returns the rows of one arm from the summary s of what its guests have counted.
func rowsOf(o options, a arm, done work, s guests.Summary) []row {
	var rows []row
	for wire := range strings.SplitSeq(guests.AllWires, "+") {
		r := row{Arm: a, Wire: wire, Guests: o.guests, Rate: o.rate, Checkpoints: done.checkpoints, Restarts: done.restarts, Recorded: done.recorded,
			WarmMS: done.warmMS, LongestMS: done.longestMS, Corrupt: s.Totals.Corrupt, Broken: s.Totals.Broken}
		for pair, f := range s.Pairs {
			if pair.Wire != wire {
				continue
			}
			r.Sent += f.Sent
			r.Lost += f.Lost
			r.Doubled += f.Doubled
			r.Reordered += f.Reordered
			r.GapMS = append(r.GapMS, result.Milliseconds(f.Gap.Duration()))
		}
		slices.Sort(r.GapMS)
		for _, k := range s.Kernel {
			r.Resets += k.TCPResets
			r.Timeouts += k.TCPTimeouts
			r.Retransmits += k.TCPRetransmits
			r.ThrownInside += k.UDPReceiveBuffer
		}
		rows = append(rows, r)
	}
	return rows
}

// Limits for the stall of a stream: beyond the longest pause, and after a restart.
const (
	stallMS   = 50
	restartMS = 200
)

// goals returns the goals for the measurements at rate, the wanted or the sustained one.
func goals(rows []row, rate int) []result.Goal {
	var all []result.Goal
	bad := func(r row) float64 { return float64(r.Lost) + float64(r.Doubled+r.Reordered+r.Corrupt+r.Broken) }
	lost, faster, others := 0.0, 0.0, false
	for _, r := range rows {
		if r.Arm == holes {
			lost += bad(r)
			continue
		}
		if r.Rate != rate {
			faster, others = faster+bad(r), true
			continue
		}
		all = append(all, result.AtMost(fmt.Sprintf("%s, %s: lost, doubled, reordered, corrupt", r.Arm, r.Wire), 0, bad(r)))
		if r.Wire != "tcp" || r.Arm == alone {
			continue
		}
		limit := float64(restartMS)
		if r.Arm == running {
			limit = r.LongestMS + stallMS
		}
		all = append(all,
			result.AtMost(fmt.Sprintf("%s: longest stall of a stream, ms", r.Arm), limit, r.stall()),
			result.AtMost(fmt.Sprintf("%s: retransmission time-outs and resets", r.Arm), 0, float64(r.Timeouts+r.Resets)))
	}
	if others {
		all = append(all, result.AtMost("at rates that are not sustained: lost, doubled, reordered, corrupt", 0, faster))
	}
	if !slices.ContainsFunc(rows, func(r row) bool { return r.Arm == holes }) { // as with -quick
		return all
	}
	return append(all, result.AtLeast(fmt.Sprintf("%s: lost, doubled, reordered, corrupt", holes), 1, lost))
}

func columns() []result.Column[row] {
	count := func(n func(row) uint64) func(row) string {
		return func(r row) string { return strconv.FormatUint(n(r), 10) }
	}
	return []result.Column[row]{
		{Name: "ARM", Cell: func(r row) string { return string(r.Arm) }},
		{Name: "WIRE", Cell: func(r row) string { return r.Wire }},
		{Name: "GUESTS", Cell: func(r row) string { return strconv.Itoa(r.Guests) }},
		{Name: "RATE", Cell: func(r row) string { return strconv.Itoa(r.Rate) }},
		{Name: "CHECKPOINTS", Cell: func(r row) string { return strconv.Itoa(r.Checkpoints) }},
		{Name: "RESTARTS", Cell: func(r row) string { return strconv.Itoa(r.Restarts) }},
		{Name: "RECORDED", Cell: count(func(r row) uint64 { return r.Recorded })},
		{Name: "SENT", Cell: count(func(r row) uint64 { return r.Sent })},
		{Name: "LOST", Cell: func(r row) string { return strconv.FormatInt(r.Lost, 10) }},
		{Name: "DOUBLED", Cell: count(func(r row) uint64 { return r.Doubled })},
		{Name: "REORDERED", Cell: count(func(r row) uint64 { return r.Reordered })},
		{Name: "GAP ms", Cell: func(r row) string { return r.GapMS.String() }},
		{Name: "PAUSE ms", Cell: func(r row) string { return fmt.Sprintf("%.1f", r.LongestMS) }},
		{Name: "WARM-UP ms", Cell: func(r row) string { return r.WarmMS.String() }},
		{Name: "TIMEOUTS", Cell: count(func(r row) uint64 { return r.Timeouts })},
		{Name: "RESETS", Cell: count(func(r row) uint64 { return r.Resets + r.Broken })},
	}
}

// budget returns how long the guests of one arm send, in whole seconds. This is enough time
// for its checkpoints and for measuring the warm-up after the last restart.
func (o options) budget(a arm) time.Duration {
	if a == alone {
		return o.alone
	}
	return (time.Duration(o.n)*perCheckpoint<<o.doubled + 4*settled + o.alone + time.Second - 1).Truncate(time.Second)
}
