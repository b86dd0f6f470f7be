package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"fermata/experiments/labrun"
	"fermata/experiments/slurmsite"
	"fermata/protocol/wait"
)

// gatekeeper knows when the first task of a job was let past each milestone.
type gatekeeper struct {
	mu     sync.Mutex
	opened []time.Time // guarded by mu while tasks run
}

func (g *gatekeeper) note(milestone int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.opened[milestone].IsZero() {
		g.opened[milestone] = time.Now()
	}
}

var attemptLine = regexp.MustCompile(`fermata: (re)?started (job-[^@ ]+)\S* in .*\n`)

// escort leads one task through its milestones and requeues.
type escort struct {
	desk
	task   slurmsite.Job
	script script
	gates  *gatekeeper
	note   func(format string, args ...any)

	cluster  string   // of the latest attempt
	attempts []string // their first lines before the latest blow. A requeue may empty the output.
	said     []string // the lines of Fermata in all attempts
}

// lead deals the blows of each pair of milestones. The script cannot pass the second before they are over, so they all
// land while it runs.
func (e *escort) lead(ctx context.Context, pairs [][]blow) error {
	requeues := 0
	for pair, blows := range pairs {
		first, second := 2*pair+1, 2*pair+2
		if err := e.reach(ctx, first); err != nil {
			return err
		}
		for _, b := range blows {
			if err := e.deal(ctx, b, first); err != nil {
				return fmt.Errorf("%s after milestone %d: %w", b.name, first, err)
			}
			if requeues++; e.skippedProlog() {
				e.note("%s: Slurm has skipped a prolog of job %s", e.script.name, e.task.ID)
				continue
			}
			if count, err := e.task.Field(ctx, "RestartCnt"); count != strconv.Itoa(requeues) {
				return errors.Join(err, fmt.Errorf("job %s was requeued %s times, want %d; it has said:\n%s",
					e.task.ID, count, requeues, strings.Join(e.said, "")))
			}
		}
		if err := e.open(ctx, first, second); err != nil {
			return err
		}
	}
	return nil
}

// skippedProlog reports whether Slurm has started the job without its prolog, because the node still remembered it. The
// job then rightly requeues itself.
func (e *escort) skippedProlog() bool {
	return strings.Contains(strings.Join(e.said, ""), "is not admitted on this node")
}

// deal ends an attempt after a milestone, and waits for the next attempt.
func (e *escort) deal(ctx context.Context, b blow, milestone int) error {
	if b.sudden {
		if err := e.operate(ctx, "checkpoint", e.cluster); err != nil {
			return err
		}
	}
	if err := errors.Join(e.open(ctx, milestone), wait.For(ctx, b.delay)); err != nil {
		return err
	}
	if b.sudden { // so that there is work to lose
		if err := e.reach(ctx, milestone+1); err != nil {
			return err
		}
	}
	e.note("%s: job %s gets its %s, %s after milestone %d", e.script.name, e.task.ID, b.name, b.delay, milestone)
	e.attempts = append(e.attempts, attemptLine.FindAllString(e.output(e.task), -1)...)
	if err := b.end(e, ctx); err != nil {
		return err
	}
	return e.awaitRestart(ctx)
}

// await waits until the output has some property. It fails if the job ends first.
func (e *escort) await(ctx context.Context, what string, is func(output string) bool) error {
	asked := time.Now()
	return labrun.Poll(ctx, patience, what, func() (bool, error) {
		output := e.output(e.task)
		for line := range strings.Lines(output) {
			if strings.HasPrefix(line, "fermata: ") && !slices.Contains(e.said, line) {
				e.said = append(e.said, line)
			}
		}
		if is(output) {
			return true, nil
		}
		if time.Since(asked) < 3*time.Second { // each question costs processes
			return false, nil
		}
		state, err := e.task.Field(ctx, "State")
		if asked = time.Now(); slurmsite.IsFinal(state) && state != "NODE_FAIL" {
			err = fmt.Errorf("job %s is %s before %s", e.task.ID, state, what)
		}
		return false, err
	})
}

// reach waits until the script has come to a milestone.
func (e *escort) reach(ctx context.Context, milestone int) error {
	return e.await(ctx, fmt.Sprint("milestone ", milestone), func(output string) bool {
		for _, found := range attemptLine.FindAllStringSubmatch(output, -1) {
			e.cluster = found[2]
		}
		is := func(found []string) bool { return found[1] == strconv.Itoa(milestone) }
		return e.cluster != "" && slices.ContainsFunc(milestoneLine.FindAllStringSubmatch(output, -1), is)
	})
}

// awaitRestart waits until a new attempt has continued the cluster. One that boots it again has lost work.
func (e *escort) awaitRestart(ctx context.Context) error {
	var line []string
	err := e.await(ctx, "the next attempt", func(output string) bool {
		for _, found := range attemptLine.FindAllStringSubmatch(output, -1) {
			if !slices.Contains(e.attempts, found[0]) {
				line = found
			}
		}
		return line != nil
	})
	if err == nil && (line[1] == "" || line[2] != e.cluster) {
		return fmt.Errorf("the next attempt does not continue %s: %s", e.cluster, line[0])
	}
	return err
}

// open lets the script pass milestones, in whichever guest it comes to them.
func (e *escort) open(ctx context.Context, milestones ...int) error {
	line := []string{"exec", e.cluster, "--", "touch"}
	for _, m := range milestones {
		e.gates.note(m)
		line = append(line, fmt.Sprint(gates, m))
	}
	return e.operate(ctx, line...)
}

// operate runs an operator's command until it succeeds. The cluster may be busy, and its guests too slow for a login.
// It may also be gone, because the script has ended before the answer came.
func (e *escort) operate(ctx context.Context, args ...string) error {
	var refusal error
	err := labrun.Poll(ctx, patience, "fermata "+args[0], func() (bool, error) {
		if refusal = e.task.Fermata(ctx, nil, args...); refusal == nil {
			return true, nil
		}
		var cluster struct{ Name string }
		gone := e.task.Fermata(ctx, &cluster, "cluster", "show", e.cluster) != nil
		state, err := e.task.Field(ctx, "State")
		return gone || slurmsite.IsFinal(state), errors.Join(err, wait.For(ctx, time.Second))
	})
	if err != nil {
		return errors.Join(err, refusal)
	}
	return nil
}
