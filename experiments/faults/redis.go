package main

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"fermata/experiments/labrun"
	"fermata/experiments/printed"
)

// shrinkBudget leaves time to drop the needless faults, but not to shorten the last one much.
const shrinkBudget = 10

// redisHunt runs the samples that have only a Compose file and a test.
type redisHunt struct {
	lab              *labrun.Lab
	samples, reports string // absolute
	progress         io.Writer
}

// run finds the lost writes of Sentinel, shrinks their plan, and gives a single Redis as many trials.
func (h redisHunt) run(ctx context.Context) ([]row, error) {
	lossy, err := h.campaign(ctx, "redis-sentinel", "--fail-fast")
	rows := []row{rowOf("redis-sentinel", lossy, true)}
	if err != nil || lossy.Failed == 0 {
		return rows, err
	}
	fmt.Fprintf(h.progress, "\n$ fermata campaign shrink docker-compose.results --tries 2 --budget %d\n", shrinkBudget)
	shrunk, err := h.lab.Shrink(ctx, h.progress, filepath.Join(h.reports, "redis-sentinel"),
		"--tries", "2", "--budget", strconv.Itoa(shrinkBudget))
	if err != nil {
		return rows, err
	}
	if len(shrunk.Plan.Faults) != 1 {
		return rows, fmt.Errorf("shrinking has left %q of %q, and not one fault", shrunk.Plan.Faults, shrunk.Before)
	}
	rows = append(rows, row{
		Sample: "redis-sentinel, shrunk", Buggy: true, Tally: shrunk.Plan.Tally, Reason: shrunk.Plan.Faults[0],
	})
	safe, err := h.campaign(ctx, "redis-single", "--plans", strconv.Itoa(lossy.Trials()))
	return append(rows, rowOf("redis-single", safe, false)), err
}

func (h redisHunt) campaign(ctx context.Context, sample string, flags ...string) (printed.Campaign, error) {
	flags = slices.Concat(flags, []string{"--", "pytest", "tests/"})
	fmt.Fprintf(h.progress, "\n%s$ fermata campaign run docker-compose.yml %s\n", sample, strings.Join(flags, " "))
	h.lab.WorkDir = filepath.Join(h.samples, sample)
	defer func() { h.lab.WorkDir = "" }()
	return h.lab.Campaign(ctx, h.progress, "docker-compose.yml", filepath.Join(h.reports, sample), flags...)
}
