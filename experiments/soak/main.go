// Command soak runs a cluster with automatic checkpoints and recovery for a long time, and breaks something
// at random now and then. It only records what happens. The records are judged afterwards, so a long run can
// consist of slices.
//
// No datagram may be missing, duplicated, reordered, corrupt or later than the pause budget. Each
// fatal fault, and no other, must be followed by one recovery from the newest checkpoint, and
// checkpoints must go on. The daemons' memory and descriptors, etcd and the repository may be at most
// 1.5 times as large in the last third of a slice as in the second. A daemon that is killed begins
// afresh, so a slow leak in it can go unnoticed.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"time"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "soak" // also of the cluster

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	settings
	length, between   time.Duration
	faults            []fault
	log               string
	json              bool
	guestDir, scratch string
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "kill one QEMU: shows that the experiment works, but proves little")
	fs.DurationVar(&o.length, "for", time.Hour, "`time` that this slice lasts; with 0, only the log is judged")
	fs.DurationVar(&o.Every, "every", 30*time.Second, "`time` between checkpoints")
	fs.DurationVar(&o.between, "between", 3*time.Minute, "mean `time` between faults")
	fs.DurationVar(&o.Lease, "lease", 10*time.Second, "`time` until a silent node is lost")
	fs.IntVar(&o.Rate, "rate", 20, "messages per second from each guest, on each wire")
	fs.Uint64Var(&o.Seed, "seed", rand.Uint64N(1e6), "selects the faults and the pauses between them")
	fs.StringVar(&o.log, "log", "", "`file` to which the slice is added; all slices in it are judged")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guests' kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", "/dev/shm", "`directory` for all other files")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if o.faults = faults; *quick {
			o.length, o.Every, o.between, o.faults = time.Nanosecond, 2*time.Second, time.Second, faults[:1]
		}
		if o.length < 0 || o.length == 0 && o.log == "" || min(o.Every, o.between, o.Lease) < time.Second {
			return errors.New("-for must be positive, or 0 with -log; the other times must be at least 1s")
		}
		if o.Rate < 1 {
			return errors.New("-rate must be positive")
		}
		return nil
	})
	return o, err
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	doc, err := labrun.Begin[verdict](ctx, name, o.guestDir, "nsenter", "ip")
	if err != nil {
		return err
	}
	all, err := readLog(o.log)
	if err != nil {
		return err
	}
	if o.length > 0 {
		s := slice{settings: o.settings, Commit: doc.Commit}
		if err := s.drive(ctx, o, result.Notes(stderr)); err != nil {
			return fmt.Errorf("seed %d: %w", o.Seed, err)
		}
		if err := appendLog(o.log, s); err != nil {
			return err
		}
		all = append(all, s)
	}
	var minutes, findings float64
	for _, s := range all {
		v := judge(s)
		doc.Rows, minutes, findings = append(doc.Rows, v), minutes+v.Minutes, findings+float64(len(v.Findings))
	}
	doc.Goals = []result.Goal{result.AtLeast("hours", 8, minutes/60), result.AtMost("findings", 0, findings)}
	return doc.Print(stdout, o.json, columns)
}

// readLog returns the slices in a file, which need not exist.
func readLog(path string) (all []slice, err error) {
	f, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	for d := json.NewDecoder(f); d.More(); {
		var s slice
		if err := d.Decode(&s); err != nil {
			return nil, fmt.Errorf("read %s: %w", path, err)
		}
		all = append(all, s)
	}
	return all, nil
}

func appendLog(path string, s slice) error {
	if path == "" {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	return errors.Join(json.NewEncoder(f).Encode(s), f.Close())
}

var columns = []result.Column[verdict]{
	{Name: "COMMIT", Cell: func(v verdict) string { return v.Commit }},
	{Name: "SEED", Cell: func(v verdict) string { return strconv.FormatUint(v.Seed, 10) }},
	{Name: "MINUTES", Cell: func(v verdict) string { return fmt.Sprintf("%.1f", v.Minutes) }},
	{Name: "CHECKPOINTS", Cell: func(v verdict) string { return strconv.Itoa(v.Checkpoints) }},
	{Name: "FAULTS", Cell: func(v verdict) string { return strconv.Itoa(v.Faults) }},
	{Name: "RECOVERIES", Cell: func(v verdict) string { return strconv.Itoa(v.Recoveries) }},
	{Name: "SLOWEST s", Cell: func(v verdict) string { return fmt.Sprintf("%.1f", v.SlowestS) }},
	{Name: "DATAGRAMS", Cell: func(v verdict) string { return strconv.FormatUint(v.Received, 10) }},
	{Name: "FINDINGS", Cell: func(v verdict) string { return strings.Join(v.Findings, "; ") }},
}
