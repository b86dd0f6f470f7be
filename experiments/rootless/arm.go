package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/deb"
	"fermata/experiments/internal/containers"
	"fermata/experiments/slurmsite"
	"fermata/protocol/wait"
)

const (
	user     = slurmsite.Alice
	patience = 5 * time.Minute // of each wait
	image    = "/usr/local/empty"
	// command gives the guests of both sites the same size, although only one pays for its daemons.
	command = "fermata run --accel=tcg --interval=never --memory=512MiB " + image
	script  = "echo begun $(date +%s%N); exec " + command + " sh -c 'while echo line; do sleep 0.1; done'"
)

var nodes = []string{"n1", "n2"}

// arm is a site with the job of the present turn.
type arm struct {
	*slurmsite.Site
	job slurmsite.Job
	got [figures]float64
}

// start must be followed by end, even after an error.
func (a *arm) start(ctx context.Context, cfg slurmsite.Config) (err error) {
	if a.Site, err = slurmsite.Start(ctx, cfg); err != nil {
		return err
	}
	tree := a.Outside(image + ".tree")
	_, err = a.OfferContainers(ctx, cfg.GuestDir)
	if err = errors.Join(err, os.MkdirAll(tree+"/etc", 0o755)); err == nil {
		err = containers.Write(ctx, a.Outside(image), v1.Config{}, tree)
	}
	if err == nil {
		_, err = deb.Output(ctx, "", "chmod", "-R", "a+rX", a.Outside(image))
	}
	if err == nil {
		err = a.submit(ctx, "exec "+command+" true", "--nodes=1")
	}
	if err != nil {
		return err
	}
	e, err := a.job.Wait(ctx, patience)
	if err == nil && e.State != "COMPLETED" {
		err = fmt.Errorf("the first job is %s: %s", e.State, a.output())
	}
	return err
}

func (a *arm) end() error {
	if a.Site == nil {
		return nil
	}
	return a.End()
}

func (a *arm) submit(ctx context.Context, script, where string) (err error) {
	a.job, err = a.Submit(ctx, user, "sbatch", "--parsable", "--mem=1G", "--open-mode=append", where, "--wrap="+script)
	return err
}

func (a *arm) output() string {
	text, _ := os.ReadFile(filepath.Join(a.Home(user), "slurm-"+a.job.ID+".out")) // a job that is pending has none
	return string(text)
}

// begin runs the first attempt, until its last checkpoint is taken and the job is held.
func (a *arm) begin(ctx context.Context) (err error) {
	a.got = [figures]float64{}
	if err := a.submit(ctx, script, "--nodelist="+strings.Join(nodes, ",")); err != nil {
		return err
	}
	defer a.watchMemory(ctx)()
	if a.got[firstLine], err = a.timeLine(ctx, 0, "started"); err != nil {
		return err
	}
	if _, err := a.Run(ctx, slurmsite.Head, slurmsite.Root, "scontrol", "requeuehold", a.job.ID); err != nil {
		return err
	}
	return a.job.AwaitState(ctx, "PENDING")
}

// resume runs the second attempt, and ends the job.
func (a *arm) resume(ctx context.Context) (err error) {
	before := len(a.output())
	if _, err := a.Run(ctx, slurmsite.Head, slurmsite.Root, "scontrol", "release", a.job.ID); err != nil {
		return err
	}
	defer a.watchMemory(ctx)()
	if a.got[nextLine], err = a.timeLine(ctx, before, "restarted"); err != nil {
		return err
	}
	a.job.Cancel(ctx)
	_, err = a.job.Wait(ctx, patience)
	return err
}

// timeLine returns the seconds from the start of the batch script until the program has printed a line. It looks at the
// output after an offset, in which the guests must have been started in some way.
func (a *arm) timeLine(ctx context.Context, offset int, way string) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	wanted := regexp.MustCompile(`(?s)begun (\d+)\n.*fermata: ` + way + ` .*\nline\n`)
	var found []string
	err := wait.Until(ctx, 10*time.Millisecond, func() (bool, error) {
		found = wanted.FindStringSubmatch(a.output()[offset:])
		return found != nil, nil
	})
	if err != nil {
		return 0, fmt.Errorf("wait for a line after %q: %w", way, err)
	}
	begun, err := strconv.ParseInt(found[1], 10, 64)
	return time.Since(time.Unix(0, begun)).Seconds(), err
}
