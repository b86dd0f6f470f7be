package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"fermata/experiments/guests"
	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
	"fermata/protocol/text"
)

const (
	side, every = 1024, 10 // the grid, and the iterations between two lines of output
	// stopFile ends the program. So it has just enough work on a machine of any speed.
	stopFile = "/tmp/stop"
)

// solve is what mpirun starts for each rank. It knows nothing of Fermata. Without their times, the lines of the program
// are the same when it repeats them.
var solve = fmt.Sprintf(`#!/bin/bash
set -eo pipefail
echo "started as $(id -u), with [$(ls /usr/bin/ssh /usr/sbin/sshd 2>/dev/null)]" >>"$(hostname).txt"
jacobi -r result.txt -s %s %d 1000000000 %d | sed -u 's/ uptime=.*//'
`, stopFile, side, every)

// demo is one performance.
type demo struct {
	guestDir string
	recipe   containers.MPI
	openSSH  string // what the image may have of it
	out      io.Writer
	say      func(format string, args ...any)
}

func (d demo) perform(ctx context.Context) (err error) {
	d.say("building an OCI image from Debian's packages, unless it exists")
	image, err := d.recipe.Image(ctx, d.guestDir)
	if err != nil {
		return err
	}
	d.say("starting a lab with a coordinator and %d nodes", len(nodes))
	lab, err := labrun.NewScratch(ctx, "", name, len(nodes))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	u, err := newUser(ctx, lab.Lab, d.guestDir, image, d.out)
	if err != nil {
		return err
	}
	args := []string{"--container", "image", "--", "mpirun", "./solve"}
	d.say("an ordinary user runs: fermata job run %s", text.Command(args...))
	saved, err := d.firstJob(ctx, u, args)
	if err != nil {
		return err
	}
	d.say("starting a new lab, and a new job with the same command")
	if err := lab.Start(ctx); err != nil {
		return err
	}
	if err := d.secondJob(ctx, u, args, saved); err != nil {
		return err
	}
	return d.check(ctx, u.Home())
}

// firstJob returns an iteration that its checkpoint contains.
func (d demo) firstJob(ctx context.Context, u *user, args []string) (saved int, err error) {
	j, err := u.submit(ctx, "1", args...)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, j.end()) }()
	if saved, err = j.passes(ctx, 2*every); err != nil {
		return 0, err
	}
	d.say("taking a checkpoint after iteration %d", saved)
	if said, err := u.command(ctx, "job", "checkpoint", "--job", j.id, "--key", key).CombinedOutput(); err != nil {
		return 0, fmt.Errorf("take a checkpoint: %w: %s", err, said)
	}
	reached, err := j.passes(ctx, j.iteration()+2*every)
	if err != nil {
		return 0, err
	}
	d.say("after iteration %d, killing every process: job, guests, agents, coordinator and etcd", reached)
	if err := j.cmd.Process.Signal(syscall.SIGSTOP); err != nil { // so it cannot react before end kills it
		return 0, err
	}
	_, err = u.Lab.KillAll(ctx, cluster)
	return saved, err
}

func (d demo) secondJob(ctx context.Context, u *user, args []string, saved int) (err error) {
	j, err := u.submit(ctx, "2", args...)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, j.end()) }()
	reached, err := j.passes(ctx, saved+10*every)
	if err != nil {
		return err
	}
	if !strings.Contains(j.output(), "fermata: restarted "+cluster) {
		return errors.New("the second job has not restarted the checkpoint")
	}
	d.say("the program has reached iteration %d, which is enough; asking it to stop", reached)
	if err := u.Lab.Command(ctx, d.out, nil, "exec", cluster+"/g1", "--", "touch", stopFile); err != nil {
		return err
	}
	return j.succeeds(ctx)
}

// check looks at the results that the job has delivered.
func (d demo) check(ctx context.Context, home string) error {
	for i := range nodes { // a second line would be from a program that has begun anew
		file, want := guests.Name(i+1)+".txt", fmt.Sprintf("started as %d, with [%s]\n", containers.UserID, d.openSSH)
		if got, err := os.ReadFile(filepath.Join(home, file)); err != nil || string(got) != want {
			return errors.Join(fmt.Errorf("%s has %q, want %q", file, got, want), err)
		}
	}
	written, err := os.ReadFile(filepath.Join(home, "result.txt"))
	if err != nil {
		return err
	}
	line, _ := guests.Parse(string(written))
	done, _ := line.Body.(guests.MPIDone)
	if done.Ranks != len(nodes) {
		return fmt.Errorf("result.txt has %q, want one result of %d ranks", written, len(nodes))
	}
	d.say("running the same %d iterations natively", done.Iterations)
	native, err := guests.Native(ctx, d.guestDir, guests.MPI{Side: side, Iterations: done.Iterations, Every: every})
	if err != nil {
		return err
	}
	if done.Checksum != native {
		return fmt.Errorf("the job's checksum is %s, but the native one is %s", done.Checksum, native)
	}
	_, err = fmt.Fprintf(d.out, "\nchecksum of the job  %s\nnative checksum      %s\nPASSED: %d ranks started once, "+
		"and the result is exact\n", done.Checksum, native, done.Ranks)
	return err
}
