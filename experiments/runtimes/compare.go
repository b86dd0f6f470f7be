package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"fermata/experiments/internal/jobuser"
	"fermata/experiments/labrun"
)

// compare runs trials of images that have been built, and prints a line for each, and for each fact that is wrong.
func (w workshop) compare(ctx context.Context, images []image, wanted map[trial]bool, out io.Writer) (err error) {
	lab, err := labrun.NewScratchOf(ctx, "", name, 2, func(l *labrun.Lab) {
		l.Args = append(l.Args, "--lease", "60s") // many guests boot at once
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lab.End()) }()
	user, err := jobuser.New(ctx, lab.Lab, w.guestDir)
	if err != nil {
		return err
	}
	lab.Env = []string{"FERMATA_CONTAINER_KERNEL=" + w.guestDir + "/vmlinuz"}

	var mu sync.Mutex
	equal := 0 // guarded by mu, like out
	b := bench{w, user, wanted, func(i image, way way, got answer, err error) {
		if ctx.Err() != nil { // then the trial was cut short
			return
		}
		wrong := judge(i, way, got, err)
		mu.Lock()
		defer mu.Unlock()
		if len(wrong) == 0 {
			equal++
			w.note("%s, %s: equal", i.name, way)
			return
		}
		w.note("%s, %s: DIFFERS from %q", i.name, way, way.question(i))
		_, _ = fmt.Fprintln(out, "\t"+strings.Join(wrong, "\n\t"))
	}}

	inCluster := slices.DeleteFunc(slices.Clone(images), func(i image) bool { return !b.wants(i, upEntry, upExec) })
	for some := range slices.Chunk(inCluster, perCluster) {
		if err := b.cluster(ctx, some); err != nil {
			return err
		}
	}
	var jobs []func(id int)
	for _, i := range images {
		jobs = append(jobs, b.jobs(ctx, i)...)
	}
	var running errgroup.Group
	running.SetLimit(2) // a job spends some of its time waiting
	for n, job := range jobs {
		running.Go(func() error {
			if ctx.Err() == nil {
				job(n + 1)
			}
			return ctx.Err()
		})
	}
	if err := running.Wait(); err != nil {
		return err
	}
	if equal != len(wanted) {
		return fmt.Errorf("%d of %d trials differ from the real run-times", len(wanted)-equal, len(wanted))
	}
	_, err = fmt.Fprintf(out, "PASSED: %d trials of %d images equal the real run-times\n", equal, len(images))
	return err
}

// judge returns what is wrong with the outcome of a trial.
func judge(i image, w way, got answer, err error) []string {
	all, readErr := recorded(i)
	if err := errors.Join(err, readErr); err != nil {
		return strings.Split(err.Error(), "\n")
	}
	want, _ := expected(i, w, all, got)
	return contrast(got, want)
}
