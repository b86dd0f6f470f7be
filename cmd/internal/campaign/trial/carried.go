package trial

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/protocol/wait"
)

// carried follows, for one phase, the loads that go on from one phase to the next, and so across checkpoints. They live
// in their guests. One that succeeds is begun again at once. One that fails, or whose guest boots, waits for the next
// phase.
type carried struct {
	*visit
	repeating, asking, looking context.Context // they end in this order
	hush, stop                 context.CancelFunc
	giveUp                     context.CancelCauseFunc
	launches                   sync.WaitGroup // of the steps with "at"
	commands, checks, others   sync.WaitGroup // of all steps; the last two use consoles

	settling context.Context // ends when the checks have only their timeouts left
	hurry    context.CancelFunc
}

var errSilent = errors.New("the guest does not say what has become of it")

// carryLoad follows no load unless the plan has phases.
func (c *course) carryLoad(ctx context.Context) *carried {
	load := &carried{visit: c.visit}
	load.looking, load.stop = context.WithCancel(ctx)
	load.settling, load.hurry = context.WithCancel(load.looking)
	load.asking, load.giveUp = context.WithCancelCause(load.looking)
	if load.repeating, load.hush = context.WithCancel(load.asking); c.order.Plan.Phased {
		load.start()
	}
	return load
}

// quiet begins no load again, and lets go of the commands, so that no login waits for them in a checkpoint.
func (c *carried) quiet() {
	c.hush()
	defer time.AfterFunc(callTime, func() { c.giveUp(errSilent) }).Stop()
	c.commands.Wait()
}

// end stops following the loads, which carry on.
func (c *carried) end() {
	c.quiet()
	c.stop()
	c.checks.Wait()
	c.others.Wait()
}

// settle is end after the last phase. It waits for the answers that are checks.
func (c *carried) settle() {
	c.quiet()
	c.hurry()
	c.checks.Wait()
	c.end()
}

// start follows the steps of the load that can go on by themselves. It returns when those without "at" are at work.
func (c *carried) start() {
	var launched sync.WaitGroup
	for index, s := range c.File.Load {
		if !s.GoesOn() {
			continue
		}
		guests, err := s.In.Resolve(c.Guests, c.seed, nil) // the file has no probes here
		if err != nil {
			r := unknown("%v", err)
			r.begun = time.Now()
			c.recordLoad(s, r, verdict.Load{})
		}
		for _, guest := range guests {
			key := fmt.Sprint(index+1, " ", guest)
			group, ctx, work := &c.others, c.looking, carrier(typedLoad{c, s, guest, key})
			if s.Run != "" {
				group, ctx, work = &c.commands, c.asking, detachedLoad{c, s, guest, index + 1}
			} else if s.Check {
				group = &c.checks
			}
			delay, launches := s.At, &c.launches
			if _, goesOn := c.typing(key); goesOn || delay == 0 {
				delay, launches = 0, &launched
			}
			launches.Add(1)
			group.Go(func() {
				_ = wait.For(ctx, delay) // the launch fails if ctx has ended
				c.carry(ctx, s, guest, work, launches.Done)
			})
		}
	}
	launched.Wait()
}

// carrier does a step of the load in one guest.
type carrier interface {
	// launch passes if the step is at work, since now or since an earlier phase.
	launch(ctx context.Context) result
	// await returns its result. If the phase or ctx ends first, that is what the step has done so far.
	await(ctx context.Context) result
}

// carry keeps a load at work until ctx ends or its guest boots. It calls ready after the first launch.
func (c *carried) carry(ctx context.Context, s scenario.Step, guest string, work carrier, ready func()) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.bootOf(guest), cancel)()
	r := work.launch(ctx)
	at := time.Now()
	if ready(); !r.passed() {
		r = unknown("it has not begun: %s", verdict.WithLastLine(r.reason, r.output))
	} else {
		r = work.await(ctx)
	}
	pending, judged := r.halted && (s.Run != "" || s.Expect != nil), r.passed() || s.Forbid != nil
	for r.passed() && wait.For(c.repeating, firstPause) == nil && ctx.Err() == nil {
		if r = work.launch(ctx); r.passed() {
			r = work.await(ctx)
		} else if ctx.Err() != nil {
			r = cutShort("")
		}
	}
	if r.halted { // it has not failed so far
		r, s.Check = result{verdict: outcome.Pass, ran: true}, s.Check && judged
	}
	r.guest, r.begun, r.took = guest, at, time.Since(at)
	c.recordLoad(s, r, verdict.Load{Pending: pending})
}

// boot is the time until a fault takes a guest's memory.
type boot struct {
	life context.Context
	end  context.CancelFunc
}

func (v *visit) bootOf(guest string) context.Context {
	v.mu.Lock()
	defer v.mu.Unlock()
	b, known := v.boots[guest]
	if !known {
		b.life, b.end = context.WithCancel(v.life)
		v.boots[guest] = b
	}
	return b.life
}
