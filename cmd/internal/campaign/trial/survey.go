package trial

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/container/plan"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/injection"
	"fermata/protocol/wait"
)

// leastSurvey is long enough for the heartbeats of most systems.
const leastSurvey = 3 * time.Second

// Survey returns the way to run the load and the tests without faults. If that passes, found says what it has done.
func Survey(found *scenario.Survey) Way {
	return func(ctx context.Context, s Stage, o Order) (outcome.Trial, error) {
		return conduct(ctx, s, o, func(c *course) error {
			c.beginHarness(ctx, nil)
			if err := c.countFrames(ctx); err != nil {
				return fmt.Errorf("count the frames of %s: %w", c.Cluster, err)
			}
			counting := time.Now()
			if load, _ := c.phase(ctx, nil); load != nil {
				load.end()
			}
			if c.harness != nil {
				found.Drivers = c.harness.Drivers()
				c.harness.Finish(ctx)
			}
			c.facts.ChecksFollow, found.Tests, found.Span = true, c.tests, c.span()
			c.check(ctx, slices.DeleteFunc(slices.Clone(c.File.Checks), func(s scenario.Step) bool {
				_, counted := c.tests[s.Host]
				return !s.Tests || counted
			}))
			if found.Running = c.runningServices(ctx); !c.File.Draw.Default {
				return nil
			}
			_ = wait.For(ctx, leastSurvey-time.Since(counting)) // the counters are cleared in any case
			return c.readCounts(ctx, found)
		})
	}
}

// runningServices returns the guests of those whose programs have not ended for good, even if they are unhealthy.
func (c *course) runningServices(ctx context.Context) (guests []string) {
	if len(c.File.Services) == 0 {
		return nil
	}
	// With a port, any last end is a failure. The guest itself listens on this one.
	ask := c.File.Health(callTime)
	ask.Run = plan.Init + " " + plan.HealthArgument + " 22"
	for _, r := range c.do(ctx, ask, c.attempt) {
		if r.status != plan.HealthFailed {
			guests = append(guests, r.guest)
		}
	}
	return guests
}

// span returns for how long the load has kept the guests at work.
func (c *course) span() (span time.Duration) {
	if c.host.ports != nil && len(c.tests) > 0 {
		first, last := c.host.ports.Activity()
		return last.Sub(first)
	}
	for _, l := range c.facts.Loads {
		span = max(span, l.To)
	}
	return cmp.Or(c.File.Duration, span)
}

// countFrames injects delays that are too short to matter, for the sake of their hits.
func (c *course) countFrames(ctx context.Context) error {
	if !c.File.Draw.Default {
		return nil
	}
	counters := []*api.Fault{{Protocol: "tcp"}, {Protocol: "udp"}} // every guest sends ARP
	if c.host.ports != nil {
		counters = append(counters, &api.Fault{Guests: c.Guests, To: []string{injection.Host}})
	}
	for _, f := range counters {
		f.Kind, f.DelayUs, f.ForMs = injection.Delay, 1, forever
		_, err := c.Operator.Inject(ctx, &api.InjectRequest{Cluster: c.Cluster, Fault: f})
		if noLinks := fault.ClassOf(err) == fault.Invalid && len(f.To) == 0; err != nil && !noLinks {
			return err
		}
	}
	return nil
}

func (c *course) readCounts(ctx context.Context, found *scenario.Survey) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTime)
	defer cancel()
	all, err := c.Operator.ClearInjections(ctx, &api.ClearInjectionsRequest{Cluster: c.Cluster})
	for _, in := range all.GetInjections() {
		list := &found.Linked
		if len(in.GetFault().GetTo()) > 0 {
			list = &found.Reached
		}
		for _, guest := range c.Guests {
			if in.GetGuestHits()[guest] > 0 && !slices.Contains(*list, guest) {
				*list = append(*list, guest)
			}
		}
	}
	return err
}
