package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"fermata/experiments/slurmsite"
)

const (
	patience       = 10 * time.Minute // limits each wait. Emulated guests are slow on a busy machine.
	nativePatience = 2 * time.Minute  // limits a whole script, which takes seconds
)

// play runs a batch script to its end. Meanwhile, accompany gets each task.
func (d desk) play(
	ctx context.Context, s script, batch string, accompany func(context.Context, int, slurmsite.Job) error,
) (o outcome, tasks []slurmsite.Job, err error) {
	if err := d.lay(ctx, s); err != nil {
		return o, nil, err
	}
	o.passed = []time.Time{time.Now()}
	job, tasks, err := d.submit(ctx, batch)
	if err != nil {
		return o, nil, err
	}
	o.endings, o.ids = make([]slurmsite.Ending, len(tasks)), make([]string, len(tasks))
	all, together := errgroup.WithContext(ctx)
	for i, task := range tasks {
		all.Go(func() (err error) {
			if err = accompany(together, i, task); err == nil {
				o.endings[i], err = task.Wait(together, patience)
			}
			if err == nil {
				o.ids[i], err = task.Field(together, "JobID")
			}
			return err
		})
	}
	if err := all.Wait(); err != nil {
		job.Cancel(ctx)
		for _, task := range tasks { // the next script needs the desk
			_, _ = task.Wait(ctx, patience) // the first error matters
		}
		return o, tasks, err
	}
	o.ended = time.Now()
	if err = d.dropPrivate(s); err == nil {
		o.files, err = d.read()
	}
	return o, tasks, err
}

// withOutput adds the ends of the tasks' output to an error.
func (d desk) withOutput(err error, tasks []slurmsite.Job) error {
	const most = 4 << 10
	for _, task := range tasks {
		if text := d.output(task); err != nil {
			err = fmt.Errorf("%w\noutput of job %s:\n%s", err, task.ID, text[max(len(text)-most, 0):])
		}
	}
	return err
}

// natively runs a script without Fermata.
func (d desk) natively(ctx context.Context, s script) (o outcome, err error) {
	o, tasks, err := d.play(ctx, s, s.native(), func(ctx context.Context, _ int, task slurmsite.Job) error {
		_, err := task.Wait(ctx, nativePatience)
		return err
	})
	defer func() { err = d.withOutput(err, tasks) }()
	if err == nil && len(tasks) == 1 {
		o.nodes, err = tasks[0].Nodes(ctx)
	}
	if err != nil {
		return o, err
	}
	for _, task := range tasks {
		for i, found := range milestoneLine.FindAllStringSubmatch(d.output(task), -1) {
			nanoseconds, err := strconv.ParseInt(found[2], 10, 64)
			if err != nil || found[1] != strconv.Itoa(i+1) {
				return o, fmt.Errorf("milestone %d is %q", i+1, found[0])
			}
			if passed := time.Unix(0, nanoseconds); i+1 == len(o.passed) {
				o.passed = append(o.passed, passed)
			} else if passed.After(o.passed[i+1]) {
				o.passed[i+1] = passed
			}
		}
	}
	return o, o.check(s)
}

// errDiffers is the error of a script whose arms differ.
var errDiffers = errors.New("the arms differ")

// compare runs a script with Fermata, and returns an error unless it does what the native arm has done.
func (d desk) compare(ctx context.Context, s script, native outcome, p plan) (o outcome, err error) {
	g := &gatekeeper{opened: make([]time.Time, len(native.passed))}
	o, tasks, err := d.play(ctx, s, d.batchOf(s), func(ctx context.Context, i int, task slurmsite.Job) error {
		e := &escort{desk: d, task: task, script: s, gates: g, note: p.note}
		return e.lead(ctx, p.draw(s.name, i, len(native.passed)/2))
	})
	if err == nil {
		o.passed = append(o.passed, g.opened[1:]...)
		for _, difference := range o.differences(native, s) {
			err = errors.Join(err, errors.New(difference))
		}
		if err != nil {
			err = fmt.Errorf("%w: %w", errDiffers, err)
		}
	}
	return o, d.withOutput(err, tasks)
}
