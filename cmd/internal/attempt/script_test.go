package attempt_test

import (
	"context"
	"io"
	"slices"
	"strings"
	"time"

	"fermata/cmd/internal/attempt"
	"fermata/coordinator"
	"fermata/protocol/api"
)

// script runs the job's script, like launch, after changes to its configuration.
func (j *job) script(changes ...func(*attempt.Config)) *job {
	cfg := attempt.Config{
		Dial: j.dial, End: j.askEnd, Warnings: j.warnings, Margin: patience, Patience: j.patience,
		Poll: 20 * time.Millisecond, Console: io.Discard, Notice: j.notice,
		Request: &api.BeginAttemptRequest{Key: key, SpecYaml: []byte(specText), Nodes: uint32(len(j.nodes)), Every: "never"},
	}
	for _, change := range changes {
		change(&cfg)
	}
	stop := j.site.background(func(ctx context.Context) error {
		defer close(j.done)
		j.result, j.err = attempt.Run(ctx, cfg)
		return nil
	})
	j.kill = func() {
		j.locked(func() { j.killed = true })
		stop()
	}
	j.site.t.Cleanup(j.kill)
	return j
}

func keyed(key string) func(*attempt.Config) {
	return func(c *attempt.Config) { c.Request.Key = key }
}

func specified(guests string) func(*attempt.Config) {
	return func(c *attempt.Config) {
		c.Request.SpecYaml = []byte("name: any\ndefaults: {memory: 16MiB, kernel: /boot/vmlinuz}\n" + guests)
	}
}

func every(interval string) func(*attempt.Config) {
	return func(c *attempt.Config) { c.Request.Every = interval }
}

// through lets wrap stand between a job and each of its connections.
func through(wrap func(attempt.Conn) attempt.Conn) func(*attempt.Config) {
	return func(c *attempt.Config) {
		dial := c.Dial
		c.Dial = func(ctx context.Context) (attempt.Conn, error) {
			conn, err := dial(ctx)
			return wrap(conn), err
		}
	}
}

func impatient(c *attempt.Config) { c.Patience = 0 }

func freshOnce(c *attempt.Config) { c.Request.FreshOnce = true }

// preempt ends an attempt with a last checkpoint.
func (j *job) preempt() {
	j.site.t.Helper()
	j.warnings <- attempt.Terminate
	if result, err := j.wait(); err != nil || result.Outcome != attempt.Paused || !j.said("took") {
		j.site.t.Fatalf("the attempt has ended with %+v and %v, want a pause after a checkpoint", result, err)
	}
	j.epilog(j.nodes...)
}

// mentions reports whether a notice has contained text.
func (j *job) mentions(text string) (yes bool) {
	j.locked(func() { yes = strings.Contains(j.notices, text) })
	return yes
}

// reconfigure replaces the coordinator by one with another configuration.
func (s *site) reconfigure(change func(*coordinator.Config)) {
	s.stop()
	change(&s.config)
	s.startCoordinator()
}

// wantStep checks where both guests are in their work.
func (s *site) wantStep(step uint64) {
	s.t.Helper()
	if steps := s.work(); !slices.Equal(steps, []uint64{step, step}) {
		s.t.Fatalf("the guests are at steps %v, want %d", steps, step)
	}
}

// awaitNodes waits until the coordinator has heard from all nodes.
func (s *site) awaitNodes() {
	s.await("all nodes register", func() bool {
		all, err := s.config.State.Store.Nodes(s.t.Context())
		return err == nil && len(all) == len(s.nodes)
	})
}
