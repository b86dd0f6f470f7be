// Command scale measures a coordinator with up to a thousand nodes. The coordinator, its etcd, gRPC and TLS
// are real. The agents run in this process, and their guests are only a few pages of memory. With -jobs, it
// measures many batch jobs instead of one large cluster. With -clusters, it compares a scrape and the overview of
// the web page with the commit of a checkpoint.
//
// The agents run the real state machine, but have no links to each other, and each checkpoint
// stores a new page of each. Their heartbeats list what the installed QEMU supports.
// Messages, bytes, calls on the repository and processor time are for one node and one checkpoint; the
// time includes etcd and heartbeats.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"fermata/experiments/labrun"
	"fermata/experiments/result"
)

const name = "scale" // also of the cluster

func main() { os.Exit(result.Main(name, run)) }

type options struct {
	nodes       []int
	n, restarts int
	quick, json bool
	scratch     string
	program     string // the fermata binary; empty: it is built

	clusters        int
	jobs            []int
	interval, lasts time.Duration // of the checkpoints of a job, and of its life
}

func parseOptions(args []string, complaints io.Writer) (o options, err error) {
	fs := flag.NewFlagSet(name, flag.ContinueOnError)
	fs.SetOutput(complaints)
	fs.BoolVar(&o.quick, "quick", false, "use ten nodes: shows that the experiment works, but measures little")
	nodes := fs.String("nodes", "100,300,1000", "`list` of the numbers of nodes, each with one guest")
	fs.IntVar(&o.n, "n", 10, "number of checkpoints for each number of nodes")
	fs.IntVar(&o.restarts, "restarts", 3, "number of restarts of the coordinator")
	fs.StringVar(&o.scratch, "dir", "/dev/shm", "`directory` for all files")
	fs.StringVar(&o.program, "fermata", "", "fermata `binary`; by default, it is built from this tree")
	jobs := fs.String("jobs", "", "measure this `list` of numbers of batch jobs instead, on the last number of nodes")
	fs.IntVar(&o.clusters, "clusters", 0, "measure metrics and the web page instead, with this `number` of clusters")
	fs.DurationVar(&o.interval, "interval", 20*time.Second, "`time` between two checkpoints of a job")
	fs.DurationVar(&o.lasts, "for", 80*time.Second, "`time` for which each job runs")
	o.json, err = result.ParseFlags(fs, args, func() error {
		if o.quick {
			*nodes, o.n, o.restarts = "10", 2, 1
			o.interval, o.lasts = time.Second, 3*time.Second
		}
		var nodesErr, jobsErr error
		o.nodes, nodesErr = numbers("-nodes", *nodes)
		if *jobs != "" {
			o.jobs, jobsErr = numbers("-jobs", *jobs)
		}
		if err := errors.Join(nodesErr, jobsErr); err != nil {
			return err
		}
		if o.interval < time.Second || o.lasts < 2*o.interval {
			return errors.New("-interval must be at least 1s, and -for at least twice as long")
		}
		if o.clusters != 0 && (o.clusters < 2 || *jobs != "") {
			return errors.New("-clusters must be at least 2, and excludes -jobs")
		}
		if o.n < 1 || o.restarts < 0 {
			return errors.New("-n must be at least 1, and -restarts must not be negative")
		}
		return nil
	})
	return o, err
}

func numbers(flag, list string) (all []int, err error) {
	for word := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(word)
		if err != nil || n < 1 {
			return nil, fmt.Errorf("%s: %q is not a positive number", flag, word)
		}
		all = append(all, n)
	}
	return all, nil
}

type row struct {
	Nodes  int     `json:"nodes"`
	StartS float64 `json:"start_s"` // of the cluster

	// Of checkpoints that store one page of each node, from the command on:
	LastCutMS result.Sample `json:"last_cut_ms"`
	CommitMS  result.Sample `json:"commit_ms"` // until the answer
	SkewMS    result.Sample `json:"skew_ms"`   // from the first cut to the last
	// For each node and checkpoint. The coordinator's processor time includes etcd and heartbeats.
	Messages float64 `json:"messages"`
	Bytes    float64 `json:"bytes"`
	Calls    float64 `json:"calls"` // of an agent on the repository
	CPUMS    float64 `json:"cpu_ms"`

	IdleCPUPercent float64       `json:"idle_cpu_percent"` // of one processor, between checkpoints
	PeakMiB        float64       `json:"peak_mib"`         // resident memory of the coordinator
	RegisteredS    result.Sample `json:"registered_s"`     // from a restart of the coordinator until it has heard from all nodes
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	o, err := parseOptions(args, stderr)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(o.scratch, "fermata-"+name+"-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	program := o.program
	if program == "" {
		program = filepath.Join(dir, "fermata")
		if err := labrun.Build(ctx, program); err != nil {
			return err
		}
	}
	note := result.Notes(stderr)
	newSite := func(i, nodes int) *site {
		return &site{dir: filepath.Join(dir, strconv.Itoa(i)), program: program, nodes: nodes, note: note}
	}
	if o.clusters > 0 {
		return runGlance(ctx, o, newSite(0, o.nodes[len(o.nodes)-1]), stdout)
	}
	if len(o.jobs) > 0 {
		return runJobs(ctx, o, newSite, stdout)
	}
	doc, err := result.New[row](ctx, name)
	if err != nil {
		return err
	}
	support, err := realSupport(ctx)
	if err != nil {
		return err
	}
	for i, nodes := range o.nodes {
		var r row
		s := newSite(i, nodes)
		s.support = support
		err := s.with(ctx, func() (err error) {
			r, err = s.observe(ctx, o)
			return err
		})
		if err != nil {
			return fmt.Errorf("%d nodes: %w", nodes, err)
		}
		doc.Rows = append(doc.Rows, r)
	}
	first, last := doc.Rows[0], doc.Rows[len(doc.Rows)-1]
	doc.Goals = []result.Goal{
		result.AtMost(fmt.Sprintf("%d nodes: skew, ms", last.Nodes), 100, last.SkewMS.Median()),
		result.AtMost(fmt.Sprintf("%d nodes: commit, ms", last.Nodes), 2000, last.CommitMS.Median()),
		result.AtMost(fmt.Sprintf("processor time for each node, over that with %d nodes", first.Nodes), 1.3, last.CPUMS/first.CPUMS),
		result.AtMost(fmt.Sprintf("bytes for each node, over those with %d nodes", first.Nodes), 1.3, last.Bytes/first.Bytes),
		result.AtMost(fmt.Sprintf("calls for each node, over those with %d nodes", first.Nodes), 1.3, last.Calls/first.Calls),
	}
	return doc.Print(stdout, o.json, columns)
}

var columns = []result.Column[row]{
	{Name: "NODES", Cell: func(r row) string { return strconv.Itoa(r.Nodes) }},
	{Name: "START s", Cell: func(r row) string { return fmt.Sprintf("%.1f", r.StartS) }},
	{Name: "LAST CUT ms", Cell: func(r row) string { return r.LastCutMS.String() }},
	{Name: "SKEW ms", Cell: func(r row) string { return r.SkewMS.String() }},
	{Name: "COMMIT ms", Cell: func(r row) string { return r.CommitMS.String() }},
	{Name: "MESSAGES/NODE", Cell: func(r row) string { return fmt.Sprintf("%.1f", r.Messages) }},
	{Name: "BYTES/NODE", Cell: func(r row) string { return fmt.Sprintf("%.0f", r.Bytes) }},
	{Name: "CALLS/NODE", Cell: func(r row) string { return fmt.Sprintf("%.0f", r.Calls) }},
	{Name: "CPU ms/NODE", Cell: func(r row) string { return fmt.Sprintf("%.2f", r.CPUMS) }},
	{Name: "IDLE CPU %", Cell: func(r row) string { return fmt.Sprintf("%.1f", r.IdleCPUPercent) }},
	{Name: "PEAK MiB", Cell: func(r row) string { return fmt.Sprintf("%.0f", r.PeakMiB) }},
	{Name: "REGISTERED s", Cell: func(r row) string { return r.RegisteredS.String() }},
	{Name: "N", Cell: func(r row) string { return strconv.Itoa(len(r.CommitMS)) }},
}
