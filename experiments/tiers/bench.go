package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/api"
)

const (
	mib       = 1 << 20
	pageBytes = 4 << 10

	storageRate = 100_000_000 // bytes a second
	systemMiB   = 192         // memory of a guest in addition to its load
	reportEvery = 100 * time.Millisecond
	budget      = 10 * time.Minute // for anything that is waited for

	cluster = "sim"
	bridge  = "site"
)

var nodes = []string{"n1", "n2"} // each has one guest

// bench is the lab of one part.
type bench struct {
	options
	doc      *result.Document[row]
	progress io.Writer

	repo *labrun.FaultyRepository
	lab  *labrun.Scratch
	app  guests.Cluster
}

// start starts the lab and the guests, and takes the checkpoint on which all others build.
func (b *bench) start(ctx context.Context, work guests.Work, w guests.Writer) (err error) {
	b.note("starting two guests")
	if b.repo, err = labrun.NewFaultyRepository(b.scratch); err != nil {
		return err
	}
	b.lab, err = labrun.NewScratchOf(ctx, b.scratch, name, len(nodes), func(l *labrun.Lab) {
		l.Args = append(l.Args, "--repository", b.repo.Path, "--tier", "2048", "--bridge", bridge)
		if b.binary != "" {
			l.Fermata = b.binary
		}
	})
	if err != nil {
		return err
	}
	b.app = guests.Cluster{Count: len(nodes), Work: work, Writer: w}
	spec, err := labrun.Spec(cluster, b.guestDir, systemMiB+b.loadMiB, b.app)
	if err != nil {
		return err
	}
	spec = strings.Replace(spec, "- name: lan", "- {name: lan, uplink: "+bridge+", outside: hold-until-replicated}", 1)
	spec += "policies: {checkpoint: {every: 24h, keep: {last: 3}}}\n"
	if err := b.lab.Bring(ctx, cluster, spec, "--on", "g1=n1,g2=n2"); err != nil {
		return err
	}
	consoles := labrun.Consoles{Lab: b.lab.Lab, Cluster: cluster, Count: len(nodes)}
	err = consoles.Await(ctx, budget, "the guests to boot", func(all map[string][]byte) (bool, error) {
		for _, console := range all {
			if !strings.Contains(string(console), "TICK") {
				return false, nil
			}
		}
		return true, nil
	})
	if err == nil && work != guests.Idle {
		err = b.awaitWritten(ctx, 1)
	}
	if err == nil {
		_, err = b.lab.Checkpoint(ctx, &api.CheckpointRequest{Cluster: cluster})
	}
	b.repo.SlowWrites(storageRate)
	return err
}

func (b *bench) end() (err error) {
	if b.lab != nil {
		err = b.lab.End()
	}
	if b.repo != nil {
		err = errors.Join(err, b.repo.End())
	}
	return err
}

func (b *bench) note(text string) { _, _ = fmt.Fprintln(b.progress, text) }

func (b *bench) policy(ctx context.Context, flags ...string) error {
	return b.lab.Command(ctx, io.Discard, nil, append([]string{"cluster", "policy", "set", cluster}, flags...)...)
}

// written returns how many MiB a guest has written on average, or 0 unless all have begun. It fails if one of them has
// found a wrong page.
func (b *bench) written() (mean float64, err error) {
	for i, node := range nodes {
		dir := filepath.Join(b.lab.Dir, "nodes", node, "state", "guests", cluster+"."+guests.Name(i+1))
		report, err := labrun.Load(filepath.Join(dir, "console.log"))
		if report == nil {
			return 0, err
		}
		mean += float64(report.Written) * pageBytes / mib / float64(len(nodes))
	}
	return mean, nil
}

// agentsTime returns the processor time that the agents have used.
func (b *bench) agentsTime() (time.Duration, error) {
	var pids []int
	for _, node := range nodes {
		pid, err := b.lab.AgentPID(node)
		if err != nil {
			return 0, err
		}
		pids = append(pids, pid)
	}
	return labrun.CPUTime(pids)
}

func (b *bench) awaitWritten(ctx context.Context, goal float64) error {
	return labrun.Poll(ctx, budget, "the guests to write", func() (bool, error) {
		now, err := b.written()
		return now >= goal, err
	})
}
