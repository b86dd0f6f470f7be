// Command agents ends node agents while their guests exchange datagrams, and counts what the guests
// lose. An agent is killed, or it is stopped as a service manager does for an upgrade, and another
// build follows. That happens while the cluster is idle, at every step of a checkpoint, and between
// the creation of a restart's guests and their release.
//
// Two guests on two nodes send each other numbered datagrams over UDP, in bare Ethernet frames and
// through a TCP stream. They also send them to a receiver outside the cluster, which may get them
// only after a checkpoint has been committed. Every second pair of endings is followed by a rollback.
// Datagrams that have left too early then arrive outside a second time.
//
// The silence of a guest includes the time in which it waits for a processor. Its pause does not: it
// is the time by which the guest's clock falls behind. Both include steal time, so the result also has
// each figure without the steal time that fell into it.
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
	"strconv"
	"strings"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/wait"
)

const name = "agents"

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	kills, upgrades, replacements int
	controls                      int           // undisturbed periods and checkpoints, for comparison
	limit                         time.Duration // 0: none
	rate                          int
	phases                        []phase
	json                          bool
	guestDir                      string
	scratch                       string
	builds                        string // directory of binaries
}

// quickPhases are the phases for --quick: a checkpoint while guests are paused, and a restart.
const quickPhases = "after-stop,after-create"

func parseOptions(args []string, complaints io.Writer) (options, error) {
	o := options{controls: 2}
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "end only a few agents: shows that the experiment works, but proves little")
	fs.IntVar(&o.kills, "kills", 100, "number of agents to kill")
	fs.IntVar(&o.upgrades, "upgrades", 100, "number of agents to replace by another build")
	fs.IntVar(&o.replacements, "replacements", 10, "number of agents to replace by a build with another version of the data plane's protocol")
	fs.DurationVar(&o.limit, "for", 0, "end no more agents after this time, and print the result so far; 0 means no limit")
	fs.IntVar(&o.rate, "rate", 60, "datagrams per second from each guest to each receiver on each wire")
	list := fs.String("phases", "", "comma-separated `list` of phases, such as "+quickPhases+" (default all)")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/dev/shm", "`directory` for all files")
	fs.StringVar(&o.builds, "builds", "", "`directory` to keep the fermata binaries in, so that later runs need not build them; by default, they are removed")
	var err error
	o.json, err = result.ParseFlags(fs, args, func() error {
		if *quick {
			o.kills, o.upgrades, o.replacements, o.controls, *list = 2, 1, 0, 0, quickPhases
		}
		var errs []error
		for _, f := range []struct {
			flag               string
			value, least, most int
		}{{"-kills", o.kills, 0, 10_000}, {"-upgrades", o.upgrades, 0, 10_000}, {"-replacements", o.replacements, 0, 10_000}, {"-rate", o.rate, 1, 10_000}} {
			if f.value < f.least || f.value > f.most {
				errs = append(errs, fmt.Errorf("%s %d: want %d to %d", f.flag, f.value, f.least, f.most))
			}
		}
		if o.kills+o.upgrades+o.replacements == 0 {
			errs = append(errs, errors.New("nothing to do: want at least one of -kills, -upgrades and -replacements"))
		}
		var unknown error
		o.phases, unknown = choose(*list)
		return errors.Join(append(errs, unknown)...)
	})
	return o, err
}

// choose returns the phases in a comma-separated list of names, or all if the list is empty.
func choose(list string) (chosen []phase, err error) {
	if list == "" {
		return phases(), nil
	}
	for word := range strings.SplitSeq(list, ",") {
		i := slices.Index(phaseNames(), strings.TrimSpace(word))
		if i < 0 {
			return nil, fmt.Errorf("-phases %s: want some of %s", list, strings.Join(phaseNames(), ", "))
		}
		chosen = append(chosen, phases()[i])
	}
	return chosen, nil
}

// row holds the result of all endings of one kind in one phase. In the row for all phases, the counts
// are exact. In the other rows, they are those at the canaries' last report, once a second.
type row struct {
	Ending    string `json:"ending"`
	Phase     string `json:"phase"`
	Endings   int    `json:"endings"`
	Completed int    `json:"commands_completed"` // interrupted commands that succeeded all the same

	Sent      int64 `json:"sent"`               // datagrams on all wires
	Received  int64 `json:"received,omitempty"` // only for all phases: before, datagrams are in flight
	Lost      int64 `json:"lost"`
	Doubled   int64 `json:"doubled"`
	Reordered int64 `json:"reordered"`
	Corrupt   int64 `json:"corrupt"` // including broken connections
	Leaked    int64 `json:"leaked"`  // sent outside before a commit, and again after a rollback

	SilenceMS    float64 `json:"silence_ms,omitempty"`     // longest silence of a guest; none is measured during restarts
	StoodMS      float64 `json:"stood_ms,omitempty"`       // longest time that a guest was paused, by its own clock
	NetSilenceMS float64 `json:"net_silence_ms,omitempty"` // the same two without steal time
	NetStoodMS   float64 `json:"net_stood_ms,omitempty"`
	NextFailed   int     `json:"next_failed"` // endings after which the next checkpoint failed
	Planes       int     `json:"data_planes_replaced"`
}

func (r row) bad() int64 { return r.Lost + r.Doubled + r.Reordered + r.Corrupt }

const (
	nothingEnded = "none"
	allPhases    = "all"
)

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	kernel, initrd := guests.ImageFiles(o.guestDir)
	if err := result.Need([]string{result.QEMU, labrun.Setpriv, "nsenter", "go"}, kernel, initrd); err != nil {
		return err
	}
	doc, err := result.New[row](ctx, name)
	if err != nil {
		return err
	}
	if o.builds == "" {
		if o.builds, err = os.MkdirTemp(o.scratch, "fermata-builds-"); err != nil {
			return fmt.Errorf("make directory for binaries: %w", err)
		}
		defer os.RemoveAll(o.builds)
	}
	if o.builds, err = filepath.Abs(o.builds); err != nil {
		return err
	}
	if err := os.MkdirAll(o.builds, 0o700); err != nil {
		return fmt.Errorf("make directory for binaries: %w", err)
	}
	note := result.Notes(stderr)
	cells := slices.Concat(spread(kill, o.kills, o.phases), spread(upgrade, o.upgrades, o.phases), spread(replace, o.replacements, o.phases))
	if doc.Rows, err = measure(ctx, o, cells, note, stderr); err != nil {
		return err
	}
	doc.Goals = goals(doc.Rows)
	return doc.Print(stdout, o.json, columns)
}

// measure ends the agents of one lab, and returns a row for each cell and one for all of them.
func measure(ctx context.Context, o options, cells []cell, note func(string, ...any), complaints io.Writer) (rows []row, err error) {
	begun := time.Now()
	b, err := newRig(ctx, o, cells, note, complaints)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, b.close(ctx, err)) }()
	if rows, err = b.undisturbed(ctx, o.controls); err != nil {
		return nil, err
	}
	total := row{Phase: allPhases}
	before, err := b.count(ctx)
	if err != nil {
		return nil, err
	}
	for _, c := range cells {
		if o.limit > 0 && time.Since(begun) > o.limit {
			note("the time is up")
			break
		}
		r, err := b.row(ctx, c)
		if err != nil {
			return nil, err
		}
		after, err := b.count(ctx)
		if err != nil {
			return nil, err
		}
		r.add(after.minus(before))
		before = after
		note("%d × %s, %s: %d sent, %d errors, %d leaked; silent for %g ms, paused for %g ms (%g and %g without steal time)",
			c.n, c.ending.name, c.phase.name, r.Sent, r.bad(), r.Leaked, r.SilenceMS, r.StoodMS, r.NetSilenceMS, r.NetStoodMS)
		rows = append(rows, r)
		total = total.with(r)
	}
	s, err := b.finish(ctx)
	if err != nil {
		return nil, err
	}
	total.Corrupt = int64(s.Totals.Corrupt + s.Totals.Broken)
	for pair, f := range s.Pairs {
		if pair.From == guests.Name(outsider) {
			continue // a rollback undoes what guests have received from outside
		}
		if f.Lost != 0 || f.Doubled != 0 || f.Reordered != 0 {
			note("%s to %s over %s: %d sent, %d lost, %d duplicated, %d reordered", pair.From, pair.To, pair.Wire, f.Sent, f.Lost, f.Doubled, f.Reordered)
		}
		total.Sent += int64(f.Sent)
		total.Received += int64(f.Received)
		total.Lost += f.Lost
		total.Reordered += int64(f.Reordered)
		if pair.To == guests.Name(outsider) {
			total.Leaked += int64(f.Doubled)
		} else {
			total.Doubled += int64(f.Doubled)
		}
	}
	return append(rows, total), nil
}

// with returns the row for all phases with the endings of r, but without its datagrams.
func (t row) with(r row) row {
	if !strings.Contains(t.Ending, r.Ending) {
		t.Ending = strings.TrimPrefix(t.Ending+" + "+r.Ending, " + ")
	}
	t.Endings += r.Endings
	t.Completed += r.Completed
	t.NextFailed += r.NextFailed
	t.Planes += r.Planes
	t.SilenceMS, t.StoodMS = max(t.SilenceMS, r.SilenceMS), max(t.StoodMS, r.StoodMS)
	t.NetSilenceMS, t.NetStoodMS = max(t.NetSilenceMS, r.NetSilenceMS), max(t.NetStoodMS, r.NetStoodMS)
	return t
}

// withPulse returns r with the times of p.
func (r row) withPulse(p pulse) row {
	r.SilenceMS, r.StoodMS = milliseconds(p.silence), milliseconds(p.stood)
	r.NetSilenceMS, r.NetStoodMS = milliseconds(p.netSilence), milliseconds(p.netStood)
	return r
}

func (r *row) add(c counts) {
	r.Sent, r.Lost, r.Doubled, r.Reordered, r.Corrupt, r.Leaked = c.sent, c.lost, c.doubled, c.reordered, c.corrupt, c.leaked
}

// restartTime is about how long it takes until an agent that has ended is replaced.
const restartTime = 2 * time.Second

// undisturbed measures the pulse of guests whose agents do not end, while the cluster is idle and
// during checkpoints.
func (b *rig) undisturbed(ctx context.Context, n int) (rows []row, err error) {
	if n == 0 {
		return nil, nil
	}
	for _, phase := range []string{"idle", commandCheckpoint} {
		var worst pulse
		for range n {
			p, err := b.watch(ctx, func() error {
				if phase == commandCheckpoint {
					if err := b.checkpoint(ctx); err != nil {
						return err
					}
				}
				return wait.For(ctx, restartTime)
			})
			if err != nil {
				return nil, err
			}
			worst = worst.max(p)
		}
		rows = append(rows, row{Ending: nothingEnded, Phase: phase}.withPulse(worst))
	}
	return rows, nil
}

// row ends the agents of one cell.
func (b *rig) row(ctx context.Context, c cell) (row, error) {
	r := row{Ending: c.ending.name, Phase: c.phase.name, Endings: c.n}
	var worst pulse
	for range c.n {
		o, err := b.try(ctx, c)
		if err != nil {
			return r, err
		}
		worst = worst.max(o.pulse)
		r.Completed += one(o.completed)
		r.NextFailed += one(!o.next)
		r.Planes += one(o.plane)
	}
	return r.withPulse(worst), nil
}

func one(is bool) int {
	if is {
		return 1
	}
	return 0
}

// longerMS limits how much longer than usual a guest may be silent or paused when its agent ends.
const longerMS = 50

func goals(rows []row) (all []result.Goal) {
	var usual, worst row
	kept := 0
	for _, r := range rows {
		switch {
		case r.Ending == nothingEnded:
			usual = usual.with(r)
		case r.Phase == allPhases:
			all = append(all,
				result.AtLeast(r.Ending+": datagrams received", float64(r.Sent), float64(r.Received)),
				result.AtMost(r.Ending+": lost, doubled, reordered, corrupt", 0, float64(r.bad())),
				result.AtMost(r.Ending+": leaked before a commit", 0, float64(r.Leaked)),
				result.AtMost(r.Ending+": next checkpoints that failed", 0, float64(r.NextFailed)))
			worst = worst.with(r)
		case r.Ending != kill.name:
			kept += r.Endings - r.Planes
		}
	}
	return append(all,
		result.AtMost("upgrades that kept the earlier data plane", 0, float64(kept)),
		result.AtMost("longest silence of a guest, beyond the usual one, ms", longerMS, worst.SilenceMS-usual.SilenceMS),
		result.AtMost("longest pause of a guest, beyond that of a checkpoint, ms", longerMS, worst.StoodMS-usual.StoodMS),
		result.AtMost("that silence without steal time, ms", longerMS, worst.NetSilenceMS-usual.NetSilenceMS),
		result.AtMost("that pause without steal time, ms", longerMS, worst.NetStoodMS-usual.NetStoodMS))
}

var columns = []result.Column[row]{
	{Name: "ENDING", Cell: func(r row) string { return r.Ending }},
	{Name: "PHASE", Cell: func(r row) string { return r.Phase }},
	{Name: "ENDINGS", Cell: func(r row) string { return strconv.Itoa(r.Endings) }},
	{Name: "COMPLETED", Cell: func(r row) string { return strconv.Itoa(r.Completed) }},
	{Name: "SENT", Cell: count(func(r row) int64 { return r.Sent })},
	{Name: "RECEIVED", Cell: func(r row) string {
		if r.Phase != allPhases {
			return "–"
		}
		return strconv.FormatInt(r.Received, 10)
	}},
	{Name: "LOST", Cell: count(func(r row) int64 { return r.Lost })},
	{Name: "DOUBLED", Cell: count(func(r row) int64 { return r.Doubled })},
	{Name: "REORDERED", Cell: count(func(r row) int64 { return r.Reordered })},
	{Name: "CORRUPT", Cell: count(func(r row) int64 { return r.Corrupt })},
	{Name: "LEAKED", Cell: count(func(r row) int64 { return r.Leaked })},
	{Name: "SILENCE ms", Cell: measured(func(r row) float64 { return r.SilenceMS })},
	{Name: "PAUSE ms", Cell: measured(func(r row) float64 { return r.StoodMS })},
	{Name: "NEXT FAILED", Cell: func(r row) string { return strconv.Itoa(r.NextFailed) }},
	{Name: "DATA PLANES REPLACED", Cell: func(r row) string { return strconv.Itoa(r.Planes) }},
}

func count(of func(row) int64) func(row) string {
	return func(r row) string { return strconv.FormatInt(of(r), 10) }
}

func measured(of func(row) float64) func(row) string {
	return func(r row) string {
		if r.SilenceMS == 0 {
			return "–"
		}
		return fmt.Sprintf("%.1f", of(r))
	}
}
