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
	"strconv"
	"time"

	"fermata/experiments/guests/quick"
	"fermata/experiments/internal/containers"
	"fermata/experiments/printed"
	"fermata/experiments/result"
)

// composeTrial begins with a question to each service, so that a quick rollback cannot hide a slow start. Its writes
// give the next rollback something to undo.
const composeTrial = `spec: %q
load:
  - name: first answers
    host: for port in 6380 6381 26379; do redis-cli -p $port ping | grep PONG || exit; done
    check: true
checks: [{host: redis-benchmark -p 6380 -t set -n 500 -r 500 -d 1000 -c 5 -q}]
plans: [{name: plain}]
`

// compose compares two ways to get three services ready for a trial.
func (b *bench) compose(ctx context.Context) (err error) {
	if b.lab.Env, err = containers.ForRedisSamples(ctx, b.lab.Fermata, b.guestDir); err != nil {
		return err
	}
	project, err := filepath.Abs(filepath.Join(b.top, quick.SamplesDir, "redis-sentinel", "docker-compose.yml"))
	if err != nil {
		return err
	}
	rewound, err := b.rollServicesBack(ctx, project) // first, so that no boot has to convert the image
	if err != nil {
		return err
	}
	var booted result.Sample
	for i := range b.boots {
		result.Notes(b.progress)("boot %d of %d", i+1, b.boots)
		cluster, begun := fmt.Sprint("boot", i), time.Now()
		err := b.lab.Command(ctx, io.Discard, nil, "up", cluster, "-f", project)
		booted = append(booted, time.Since(begun).Seconds())
		if err := errors.Join(err, b.lab.Command(ctx, io.Discard, nil, "down", cluster, "--yes")); err != nil {
			return err
		}
	}
	gain := booted.Median() / rewound.Median()
	b.add("compose", "boot", "s", booted...)
	b.add("compose", "rollback", "s", rewound...)
	b.add("compose", "rollback", "times sooner", gain)
	b.want(result.AtLeast("a trial begins so many times sooner by rollback", 10, gain))
	return nil
}

// rollServicesBack returns the seconds from the beginning of each rollback until all services have answered.
func (b *bench) rollServicesBack(ctx context.Context, project string) (seconds result.Sample, _ error) {
	file, out := filepath.Join(b.samples, "services.yaml"), b.out("services")
	if err := os.WriteFile(file, fmt.Appendf(nil, composeTrial, project), 0o600); err != nil {
		return nil, err
	}
	c, err := b.lab.Campaign(ctx, b.progress, file, out, "--repeat", strconv.Itoa(b.rewinds+1))
	if err != nil {
		return nil, err
	}
	if c.Passed != c.Trials() {
		return nil, fmt.Errorf("only %d of %d trials have passed: %s", c.Passed, c.Trials(), c.Plans[0].Reason)
	}
	lines, err := os.ReadFile(filepath.Join(out, "trials.jsonl"))
	if err != nil {
		return nil, err
	}
	for line := range bytes.Lines(lines) {
		var t struct {
			printed.Trial
			Checks [1]struct { // the first answers
				AtUS       uint64 `json:"at_us"`
				DurationUS uint64 `json:"duration_us"`
			}
		}
		if err := json.Unmarshal(line, &t); err != nil {
			return nil, err
		}
		seconds = append(seconds, float64(t.RewindUS+t.ConnectUS+t.Checks[0].AtUS+t.Checks[0].DurationUS)/1e6)
	}
	return seconds[1:], nil // the first has had nothing to undo
}
