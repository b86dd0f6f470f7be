// Command lostwork measures the work that one checkpoint takes from a guest that rewrites its memory as
// fast as it can, sequentially or at random. It compares Fermata's modes and QEMU's background snapshot.
//
// The guest reports its progress, and the host's clock times the reports. The lost work is the time by which the
// guest has fallen behind the rate that it has just before and after the checkpoint. The method none takes no
// checkpoint, and shows the noise of that.
//
// With -capture and -storage-rate, the node is as HPC fills it: the guest rewrites more than the agent may buffer, and
// the repository is slow. The limit is then the method direct-write, which is the time that the node's disk takes for
// as many bytes. The repository is then in /dev/shm, because a site's is not on the node's disk either. With -other,
// the mode auto is measured again with another binary.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"fermata/experiments/internal/release"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "lostwork"

func main() { os.Exit(result.Main(name, run)) }

// Orders in which a guest writes.
const (
	sequential = "sequential"
	random     = "random"
)

// Methods. Fermata's are the names of its modes.
const (
	none       = "none"
	auto       = "auto"
	live       = "live"
	stop       = "stop"
	background = "background-snapshot"
	direct     = "direct-write"
)

// ofOther follows the methods that were measured with the binary of -other.
const ofOther = "-other"

var allMethods = []string{none, auto, live, stop, background, direct}

type options struct {
	n, peerN int
	loadMiB  int
	calm     time.Duration
	loads    []load
	methods  []string
	json     bool
	binary   string
	other    string
	memory   string
	labArgs  []string
	guestDir string
	scratch  string
}

// modes returns the methods that are measured in a lab.
func (o options) modes() []string {
	return slices.DeleteFunc(slices.Clone(o.methods), func(m string) bool { return m == background })
}

// isFull reports whether the node is short of memory, and its repository slow.
func (o options) isFull() bool { return len(o.labArgs) > 0 }

func parseOptions(args []string, complaints io.Writer) (options, error) {
	var o options
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	quick := fs.Bool("quick", false, "run one small guest: shows that the experiment works, but measures nothing")
	full := fs.Bool("full", false, "short for -mib 1024 -capture 128 -storage-rate 100 -guest-memory anonymous -calm 1s "+
		"-methods auto,direct-write -loads sequential:1,random:1")
	loads := fs.String("loads", "sequential:1,sequential:2,random:1,random:2", "`list` of ORDER:VCPUS")
	methods := fs.String("methods", strings.Join(allMethods, ","), "`list` of methods")
	fs.IntVar(&o.n, "n", 3, "checkpoints in each of Fermata's modes")
	fs.IntVar(&o.peerN, "peer-n", 2, "background snapshots")
	fs.IntVar(&o.loadMiB, "mib", 512, "size of the memory that the guest rewrites")
	fs.DurationVar(&o.calm, "calm", 500*time.Millisecond, "time before and after a checkpoint that shows the usual rate")
	fs.StringVar(&o.binary, "fermata", "", "`path` of the binary to measure (default: build one)")
	fs.StringVar(&o.guestDir, "guest-dir", "build/guest", "`directory` with the guest's kernel and RAM disk")
	fs.StringVar(&o.scratch, "dir", os.TempDir(), "`directory` for all files")
	fs.StringVar(&o.other, "other", "", "`commit` or path of a binary with which to measure auto as well")
	fs.StringVar(&o.memory, "guest-memory", "", "the lab's --guest-memory, except with the binary of -other")
	for name, labFlag := range map[string]string{"capture": "--node-capture", "storage-rate": "--storage-rate"} {
		fs.Func(name, "the lab's "+labFlag, func(value string) error {
			o.labArgs = append(o.labArgs, labFlag, value)
			return nil
		})
	}
	var err error
	o.json, err = result.ParseFlags(fs, args, func() (err error) {
		if *full {
			o.loadMiB, o.labArgs = 1024, []string{"--node-capture", "128", "--storage-rate", "100"}
			o.memory, o.calm, *methods, *loads = "anonymous", time.Second, auto+","+direct, "sequential:1,random:1"
		}
		if *quick {
			o.n, o.peerN, o.loadMiB, *loads, *methods = 1, 1, 16, "sequential:1", auto
		}
		if min(o.n, o.peerN, o.loadMiB) < 1 || o.calm < 4*reportEvery {
			return fmt.Errorf("want -n, -peer-n and -mib of 1 or more, and -calm of %s or more", 4*reportEvery)
		}
		o.methods = strings.Split(*methods, ",")
		for _, m := range o.methods {
			if !slices.Contains(allMethods, m) {
				return fmt.Errorf("-methods: %q is none of %s", m, strings.Join(allMethods, ", "))
			}
		}
		o.loads, err = parseLoads(*loads)
		return err
	})
	return o, err
}

func parseLoads(list string) (loads []load, err error) {
	for word := range strings.SplitSeq(list, ",") {
		order, count, _ := strings.Cut(word, ":")
		vcpus, err := strconv.Atoi(count)
		if err != nil || vcpus < 1 || vcpus > 64 || order != sequential && order != random {
			return nil, fmt.Errorf("-loads: %q: want sequential or random, a colon, and 1 to 64 vCPUs", word)
		}
		loads = append(loads, load{order, vcpus})
	}
	return loads, nil
}

// row holds the measurements of one method with one load.
type row struct {
	Order   string `json:"order"`
	VCPUs   int    `json:"vcpus"`
	Method  string `json:"method"`
	LoadMiB int    `json:"load_mib"`

	LostMS     result.Sample `json:"lost_ms"`
	EstimateMS result.Sample `json:"estimate_ms,omitempty"` // lost_ms according to the checkpoint's report
	Slowest    result.Sample `json:"slowest,omitempty"`     // lowest rate in 250 ms, over the usual one
	UsualMiBPS result.Sample `json:"usual_mib_per_s,omitempty"`
	PauseMS    result.Sample `json:"pause_ms,omitempty"`
	FaultsMS   result.Sample `json:"faults_ms,omitempty"` // waited in write faults, according to the report
	DurableMS  result.Sample `json:"durable_ms,omitempty"`
	AgentMS    result.Sample `json:"agent_ms,omitempty"` // processor time
}

func (r *row) add(l loss, said taken) {
	r.LostMS = append(r.LostMS, result.Milliseconds(l.lost))
	r.Slowest, r.UsualMiBPS = append(r.Slowest, l.slowest), append(r.UsualMiBPS, math.Round(l.usual/mib))
	r.PauseMS, r.DurableMS = append(r.PauseMS, said.MaxPauseMS), append(r.DurableMS, said.DurableMS)
	for _, g := range said.Guests {
		r.FaultsMS = append(r.FaultsMS, g.FaultWaitMS)
	}
	if said.MaxLostMS > 0 {
		r.EstimateMS = append(r.EstimateMS, said.MaxLostMS)
	}
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	if o.guestDir, err = filepath.Abs(o.guestDir); err != nil {
		return err
	}
	doc, err := labrun.Begin[row](ctx, name, o.guestDir)
	if err != nil {
		return err
	}
	if o.other, err = release.Find(ctx, o.other); err != nil {
		return err
	}
	note := result.Notes(stderr)
	if o.binary == "" {
		note("building fermata")
		dir, err := os.MkdirTemp(o.scratch, "fermata-binary-")
		if err != nil {
			return err
		}
		defer func() { _ = os.RemoveAll(dir) }() // the result is known by then
		o.binary = filepath.Join(dir, "fermata")
		if err := labrun.Build(ctx, o.binary); err != nil {
			return err
		}
	}
	for _, l := range o.loads {
		t := &trial{options: o, load: l, note: note, rows: map[string]*row{}}
		if len(o.modes()) > 0 {
			err = t.fermata(ctx, o.binary, "", o.modes())
		}
		if err == nil && o.other != "" && slices.Contains(o.methods, auto) {
			err = t.fermata(ctx, o.other, ofOther, []string{auto})
		}
		if err == nil && slices.Contains(o.methods, background) {
			err = t.qemu(ctx)
		}
		if err != nil {
			return fmt.Errorf("%s, %d vCPUs: %w", l.order, l.vcpus, err)
		}
		for _, m := range o.methods {
			doc.Rows = append(doc.Rows, *t.rows[m])
			if r := t.rows[m+ofOther]; r != nil {
				doc.Rows = append(doc.Rows, *r)
			}
		}
		doc.Goals = append(doc.Goals, goals(t.rows, o.isFull())...)
	}
	return doc.Print(stdout, o.json, columns())
}

// goals returns the goals for the rows of one load, by method. full says that the node is short of memory.
func goals(rows map[string]*row, full bool) (all []result.Goal) {
	r := rows[auto]
	if r == nil {
		return nil
	}
	of := fmt.Sprintf("%s, %d vCPUs: ", r.Order, r.VCPUs)
	lost := r.LostMS.Median()
	over := func(method string, limit float64) {
		if other := rows[method]; other != nil {
			ratio := lost / max(other.LostMS.Median(), 1)
			all = append(all, result.AtMost(of+"lost work, auto over "+method+", median", limit, ratio))
		}
	}
	over(background, 0.3)
	switch {
	case full:
		over(direct, 1.5)
	case r.VCPUs < runtime.NumCPU():
		over(stop, 1.25)
	default: // the guest and the agent share the processors
		floor := r.PauseMS.Median() + r.AgentMS.Median()/float64(runtime.NumCPU())
		all = append(all, result.AtMost(of+"lost work over the pause and the agent's share", 1.2, lost/max(floor, 1)))
	}
	reported := r.EstimateMS.Median() / max(lost, 1)
	return append(all, result.AtMost(of+"reported over the lost work", 1, reported))
}

func columns() []result.Column[row] {
	return []result.Column[row]{
		{Name: "ORDER", Cell: func(r row) string { return r.Order }},
		{Name: "VCPUS", Cell: func(r row) string { return strconv.Itoa(r.VCPUs) }},
		{Name: "METHOD", Cell: func(r row) string { return r.Method }},
		{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.LostMS)) }},
		{Name: "LOST ms", Cell: func(r row) string { return r.LostMS.String() }},
		{Name: "ESTIMATE ms", Cell: func(r row) string { return r.EstimateMS.String() }},
		{Name: "SLOWEST", Cell: func(r row) string { return r.Slowest.String() }},
		{Name: "USUAL MiB/s", Cell: func(r row) string { return r.UsualMiBPS.String() }},
		{Name: "PAUSE ms", Cell: func(r row) string { return r.PauseMS.String() }},
		{Name: "FAULTS ms", Cell: func(r row) string { return r.FaultsMS.String() }},
		{Name: "DURABLE ms", Cell: func(r row) string { return r.DurableMS.String() }},
		{Name: "AGENT ms", Cell: func(r row) string { return r.AgentMS.String() }},
	}
}
