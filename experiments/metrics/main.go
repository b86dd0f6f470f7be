// Command metrics measures whether metrics prolong the pause of a guest.
//
// Two labs run side by side, each with one idle guest. One has metrics, and its coordinator and agent are scraped
// before each checkpoint of either lab. They take their checkpoints in random order. Two QEMUs differ a little by
// chance, so the experiment is repeated with new labs.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/api"
	"fermata/protocol/identity"
	"fermata/protocol/wait"
)

const (
	name   = "metrics"
	settle = 50 * time.Millisecond // between two checkpoints
)

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	n, boots          int
	quick             bool
	guestDir, scratch string
}

// row holds the measurements of one arm.
type row struct {
	Metrics string        `json:"metrics"` // off or on
	PauseMS result.Sample `json:"pause_ms"`
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	var o options
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(stderr)
	fs.BoolVar(&o.quick, "quick", false, "take two checkpoints of guests that still boot, which measures nothing")
	fs.IntVar(&o.n, "n", 30, "number of checkpoints in each lab")
	fs.IntVar(&o.boots, "boots", 2, "number of labs for each arm")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/dev/shm", "`directory` for all files")
	asJSON, err := result.ParseFlags(fs, args, func() error {
		if o.quick {
			o.n, o.boots = 2, 1
		}
		if o.n < 1 || o.boots < 1 {
			return errors.New("-n, -boots: want 1 or more")
		}
		return nil
	})
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir, "nsenter", "curl")
	if err != nil {
		return err
	}
	doc.Rows = []row{{Metrics: "off"}, {Metrics: "on"}}
	note := result.Notes(stderr)
	for boot := range o.boots {
		note("labs %d of %d", boot+1, o.boots)
		if err := measure(ctx, o, doc.Rows); err != nil {
			return err
		}
	}
	doc.Goals = []result.Goal{result.AtMost("median pause with metrics, over the upper quartile without", 1,
		doc.Rows[1].PauseMS.Median()/doc.Rows[0].PauseMS.Quantile(0.75))}
	return doc.Print(stdout, asJSON, []result.Column[row]{
		{Name: "METRICS", Cell: func(r row) string { return r.Metrics }},
		{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.PauseMS)) }},
		{Name: "PAUSE ms", Cell: func(r row) string { return r.PauseMS.String() }},
	})
}

// measure adds the pauses in one pair of labs to rows.
func measure(ctx context.Context, o options, rows []row) (err error) {
	var labs [2]*labrun.Scratch
	app := guests.Cluster{Count: 1, Work: guests.Idle, Tick: time.Second}
	for _, arm := range rand.Perm(len(labs)) {
		configure := func(l *labrun.Lab) { l.Args = append(l.Args, fmt.Sprint("--metrics=", arm == 1)) }
		if labs[arm], err = labrun.NewScratchOf(ctx, o.scratch, name, 1, configure); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, labs[arm].End()) }()
		if err := labs[arm].BringGuests(ctx, name, o.guestDir, guests.MinMemoryMiB, app, o.booted); err != nil {
			return err
		}
	}
	var taken [2]int
	for range 1 + o.n {
		for _, arm := range rand.Perm(len(labs)) {
			if err := errors.Join(scrape(ctx, labs[1].Lab, taken[1]), wait.For(ctx, settle)); err != nil {
				return err
			}
			c, err := labs[arm].Checkpoint(ctx, &api.CheckpointRequest{Cluster: name, Mode: api.CaptureMode_CAPTURE_MODE_LIVE})
			if err != nil {
				return err
			}
			if taken[arm]++; taken[arm] > 1 { // the first reads all memory
				rows[arm].PauseMS = append(rows[arm].PauseMS, labrun.LongestPauseMS(c))
			}
		}
	}
	return nil
}

func (o options) booted(console []byte) (ticks bool) {
	labrun.Each(console, func(l guests.Line) {
		_, isTick := l.Body.(guests.Tick)
		ticks = ticks || isTick
	})
	return ticks || o.quick
}

// scrape also checks that the agent has counted each pause.
func scrape(ctx context.Context, l *labrun.Lab, pauses int) error {
	node, err := l.Node("n1")
	if err != nil {
		return err
	}
	viewer := filepath.Join(l.Dir, "certs", "viewer")
	if _, err := l.Scrape(ctx, viewer, identity.RoleCoordinator, l.Hub(), "/metrics"); err != nil {
		return err
	}
	text, err := l.Scrape(ctx, viewer, identity.RoleAgent, node, "/metrics")
	if err == nil && !bytes.Contains(text, fmt.Appendln(nil, "fermata_agent_pause_seconds_count", pauses)) {
		err = fmt.Errorf("the agent has not counted %d pauses", pauses)
	}
	return err
}
