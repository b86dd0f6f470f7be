package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"fermata/experiments/guests"
	"fermata/experiments/labrun"
	"fermata/experiments/result"
	"fermata/protocol/api"
	"fermata/protocol/wait"
)

const (
	trialTime  = time.Second
	bootBudget = 20 * time.Minute
)

const cloudSpec = `name: cloud
networks: [{name: lan, gateway: true}]
guests:
  - name: g[1-3]
    memory: 512MiB
    accel: tcg
    nics: [{network: lan}]
    disks: [{name: root, path: %q, format: qcow2}]
    cloud_init:
      user_data: |
        #!/bin/bash
        mkfifo /run/never
        while echo cloud is ready >/dev/ttyS0; do read -t 0.3 <>/run/never; done
`

const shortTrial = `checkpoint: %s
duration: %s
load: [%s]
plans: [{faults: [{kind: pause, guests: g2, for: 50ms}]}]
checks: [{forbid: panic}]
`

// system is a cluster whose guests print "NAME is ready", with its times.
type system struct {
	name, specFile string
	load           string // a step that needs all guests

	freshS, rewoundS, betweenMS result.Sample
}

func (b *bench) systems(ctx context.Context) ([]*system, error) {
	all := []*system{{
		name: "register", specFile: filepath.Join(b.samples, "clusters", "register.yaml"),
		load: "{type: write 1, expect: ^ok|^error, check: true}",
	}}
	if !b.cloud {
		return all, nil
	}
	image, err := guests.CloudImage(ctx, b.guestDir)
	if err != nil {
		return nil, err
	}
	cloud := &system{name: "cloud", specFile: filepath.Join(b.samples, "cloud.yaml"), load: "{expect: ready, check: true}"}
	return append(all, cloud), os.WriteFile(cloud.specFile, fmt.Appendf(nil, cloudSpec, image), 0o600)
}

func (b *bench) rate(ctx context.Context) error {
	systems, err := b.systems(ctx)
	if err != nil {
		return err
	}
	note := result.Notes(b.progress)
	for _, s := range systems {
		if err := b.lab.Command(ctx, io.Discard, nil, "cluster", "create", "-f", s.specFile); err != nil {
			return err
		}
		for i := range b.boots {
			note("%s: boot %d of %d", s.name, i+1, b.boots)
			if err := b.turn(ctx, s); err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
		}
		b.add("rate", s.name, "fresh trial, s", s.freshS...)
		b.add("rate", s.name, "rewound trial, s", s.rewoundS...)
		b.add("rate", s.name, "between trials, ms", s.betweenMS...)
		b.want(
			result.AtLeast(s.name+": trials an hour, over those with fresh boots", 20, s.freshS.Median()/s.rewoundS.Median()),
			result.AtMost(s.name+": ms between two trials", 250, s.betweenMS.Median()))
	}
	return nil
}

// turn measures a fresh trial. Before that stops its cluster, its clock is halted for the rewound trials.
func (b *bench) turn(ctx context.Context, s *system) error {
	begun := time.Now()
	if err := b.boot(ctx, s.name); err != nil {
		return err
	}
	if err := wait.For(ctx, trialTime); err != nil {
		return err
	}
	fresh := time.Since(begun)
	if err := b.rewind(ctx, s); err != nil {
		return err
	}
	begun = time.Now()
	err := b.lab.Command(ctx, io.Discard, nil, "cluster", "stop", s.name)
	s.freshS = append(s.freshS, (fresh + time.Since(begun)).Seconds())
	return err
}

func (b *bench) boot(ctx context.Context, cluster string) error {
	if err := b.lab.Command(ctx, io.Discard, nil, "cluster", "start", cluster); err != nil {
		return err
	}
	consoles := labrun.Consoles{Lab: b.lab.Lab, Cluster: cluster, Count: 3}
	return consoles.Await(ctx, bootBudget, "guests that are ready", func(all map[string][]byte) (bool, error) {
		ready := 0
		for _, console := range all {
			if bytes.Contains(console, []byte(cluster+" is ready")) {
				ready++
			}
		}
		return ready == consoles.Count, nil
	})
}

// rewind runs a campaign from the present state of a system.
func (b *bench) rewind(ctx context.Context, s *system) error {
	start, err := b.lab.Checkpoint(ctx, &api.CheckpointRequest{Cluster: s.name})
	if err != nil {
		return err
	}
	file, out := filepath.Join(b.samples, "short.yaml"), b.out(start.GetId())
	if err := os.WriteFile(file, fmt.Appendf(nil, shortTrial, start.GetId(), trialTime, s.load), 0o600); err != nil {
		return err
	}
	c, err := b.lab.Campaign(ctx, b.progress, file, out, "--rollback", "--repeat", strconv.Itoa(b.rewinds+1))
	if err != nil {
		return err
	}
	if c.Passed != c.Trials() {
		return fmt.Errorf("only %d of %d trials have passed: %s", c.Passed, c.Trials(), c.Plans[0].Reason)
	}
	trials, err := labrun.Trials(out)
	for i := 1; i < len(trials); i++ {
		period := trials[i].Begun.Sub(trials[i-1].Begun)
		s.rewoundS = append(s.rewoundS, period.Seconds())
		s.betweenMS = append(s.betweenMS, result.Milliseconds(period)-labrun.MS(trials[i-1].DurationUS))
	}
	return err
}
