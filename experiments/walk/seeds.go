package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/experiments/result"
	"fermata/experiments/walk/internal/model"
	"fermata/experiments/walk/internal/plan"
	"fermata/experiments/walk/internal/rig"
	"fermata/experiments/walk/internal/tally"
	"fermata/experiments/walk/internal/walker"
)

const (
	logName = "walk.log"
	// brokenWalk is the kind of a failure for which Fermata is not to blame.
	brokenWalk model.Kind = "broken-walk"
)

// outcome is what the process of a seed reports.
type outcome struct {
	Tally   tally.Tally
	Finding *model.Finding
	logs    string // their directory, if there is a finding
}

// walkSeeds walks the seeds, some at a time. After a failure, those that have begun go on.
func walkSeeds(ctx context.Context, o options, progress io.Writer) (report, error) {
	begun, note := time.Now(), result.Notes(progress)
	if o.limit > 0 {
		o.Until = begun.Add(o.limit)
	}
	if !o.verbose {
		progress = io.Discard
	}
	var mu sync.Mutex // guards r
	r := newReport()
	all, ctx := errgroup.WithContext(ctx)
	all.SetLimit(o.parallel)
	for i := range o.seeds {
		all.Go(func() error {
			mu.Lock()
			enough := len(r.Failures) > 0 && !o.keepGoing || i > 0 && o.limit > 0 && time.Now().After(o.Until)
			mu.Unlock()
			if enough || ctx.Err() != nil {
				return ctx.Err()
			}
			cfg := o.nth(i)
			out, err := walkSeed(ctx, cfg, progress)
			if err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			r.Add(out.Tally)
			r.Seeds, r.Seconds = r.Seeds+1, time.Since(begun).Seconds()
			if out.Finding == nil {
				note("seed %d has passed %d steps", cfg.Seed, out.Tally.Moves)
				return nil
			}
			note("seed %d has failed after %d steps: %v", cfg.Seed, out.Tally.Moves, out.Finding)
			r.Failures = append(r.Failures, failure{
				Finding: *out.Finding, Seed: cfg.Seed, Steps: out.Tally.Moves, Seconds: r.Seconds, Logs: out.logs,
				Repeat: fmt.Sprintf("go run ./experiments/walk -v -seed %d -steps %d%s", cfg.Seed, cfg.Steps, o.repeat),
			})
			return nil
		})
	}
	err := all.Wait()
	return r, err
}

// nth returns the configuration of a seed, counted from the first.
func (o options) nth(i int) walker.Config {
	cfg := o.Config
	if cfg.Seed += uint64(i); i > 0 {
		cfg.AtLeast = 0
	}
	cfg.Settings, cfg.Script = plan.Choose(cfg.Seed, o.with, o.Without), plan.Script(cfg.Seed, o.moves)
	return cfg
}

// walkSeed walks one seed in a process of its own, and in a new directory below that of cfg.
func walkSeed(ctx context.Context, cfg walker.Config, progress io.Writer) (out outcome, err error) {
	if cfg.Dir, err = os.MkdirTemp(cfg.Dir, fmt.Sprintf("walk-%d-", cfg.Seed)); err != nil {
		return out, err
	}
	defer func() {
		if out.logs = cfg.Dir; out.Finding == nil {
			err = errors.Join(err, os.RemoveAll(cfg.Dir))
		}
	}()
	return walkIn(ctx, cfg, progress)
}

// walkIn is walkSeed in the directory of cfg itself.
func walkIn(ctx context.Context, cfg walker.Config, progress io.Writer) (out outcome, err error) {
	log, err := os.Create(filepath.Join(cfg.Dir, logName))
	if err != nil {
		return out, err
	}
	defer log.Close()
	if cfg.Settings.Cgroups {
		if cfg.Cgroup = newCgroup(); cfg.Cgroup != "" {
			defer func() { err = errors.Join(err, removeCgroup(cfg.Cgroup)) }()
		} else {
			fmt.Fprintln(io.MultiWriter(log, progress), "this machine allows no control group, so the guests get none")
		}
	}
	request, err := json.Marshal(cfg)
	if err != nil {
		return out, err
	}
	cmd, err := rig.Isolated(ctx)
	if err != nil {
		return out, err
	}
	if cfg.Counters != "" {
		cmd.Env = append(cmd.Env, "GOCOVERDIR="+cfg.Counters)
	}
	cmd.Stdin, cmd.Stderr = bytes.NewReader(request), io.MultiWriter(log, progress)
	reply, err := cmd.Output()
	if err == nil {
		err = json.Unmarshal(reply, &out)
	}
	if err != nil && ctx.Err() == nil {
		out.Finding = &model.Finding{Kind: brokenWalk, Text: err.Error()}
	}
	return out, ctx.Err()
}

// serveSeed is the other side of walkSeed.
func serveSeed(ctx context.Context, _ []string, stdout, stderr io.Writer) error {
	var cfg walker.Config
	if err := json.NewDecoder(os.Stdin).Decode(&cfg); err != nil {
		return err
	}
	tally, err := walker.Walk(ctx, cfg, stderr)
	out := outcome{Tally: tally}
	if err != nil && !errors.As(err, &out.Finding) {
		out.Finding = &model.Finding{Kind: brokenWalk, Text: err.Error()}
	}
	return json.NewEncoder(stdout).Encode(out)
}
