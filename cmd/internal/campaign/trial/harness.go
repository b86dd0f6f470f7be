package trial

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"fermata/cmd/internal/campaign/harness"
	"fermata/cmd/internal/campaign/outcome"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/protocol/api"
)

// harnessed is a visit as a harness.Cluster.
type harnessed struct{ *visit }

func (h harnessed) Run(ctx context.Context, guest, line string, stdin io.Reader, stdout io.Writer) error {
	session, discard, err := h.logIn(ctx, account{guest: guest})
	if err != nil {
		return err
	}
	defer ifHanging(ctx, discard)()
	complaint := &tail{limit: tailBytes}
	status, err := session.Run(ctx, line, stdin, stdout, complaint)
	if err != nil && ctx.Err() == nil {
		discard()
	} else if status != 0 {
		err = errors.New(verdict.WithLastLine("exit status "+decimal(status), complaint.String()))
	}
	return err
}

func (h harnessed) ReadLog(ctx context.Context, guest string) ([]byte, error) {
	var all bytes.Buffer
	err := h.readWholeLog(ctx, guest, &all)
	return all.Bytes(), err
}

func (h harnessed) Ended(ctx context.Context) (guests []string) {
	states, _ := h.guestStates(ctx) // it is asked again
	for name, g := range states {
		if crashed(g) || g.GetState() == api.GuestState_GUEST_STATE_DEAD {
			guests = append(guests, name)
		}
	}
	return guests
}

// openHarness returns a session that ends with the visit.
func (v *visit) openHarness() *harness.Session {
	s := harness.Open(v.life, *v.File.Antithesis, harnessed{v}, v.Guests)
	v.ended.Go(s.Wait)
	return s
}

// awaitHarness waits until the harness, if the file has one, is set up.
func (v *visit) awaitHarness(ctx context.Context, tell func(string)) error {
	if v.File.Antithesis == nil {
		return nil
	}
	tell("waiting for setup_complete")
	return v.openHarness().AwaitSetup(ctx)
}

// beginHarness precedes the first phase. from is the signature of an exploration's checkpoint.
func (c *course) beginHarness(ctx context.Context, from outcome.Signature) {
	if c.File.Antithesis != nil {
		c.harness = c.openHarness()
		c.harness.Begin(ctx, c.seed, c.order.Number, from)
	}
}

// driveHarness makes the test commands a load, until stop is called.
func (c *course) driveHarness(ctx context.Context) (stop func()) {
	if c.harness == nil {
		return func() {}
	}
	from, halt := c.since(time.Now()), c.harness.Drive(ctx)
	return func() {
		if worked := halt(); !worked.IsZero() {
			l := verdict.Load{Name: "test commands", From: from, To: c.since(worked), Ran: true}
			c.mu.Lock()
			defer c.mu.Unlock()
			c.facts.Loads = append(c.facts.Loads, l)
		}
	}
}

// hearHarness adds the assertions and the results of test commands to the facts, and returns the trial's goals.
func (c *course) hearHarness(ctx context.Context) map[string]bool {
	if c.harness == nil {
		return nil
	}
	begun, _ := c.events()
	faults := slices.Clone(c.past)
	for _, s := range c.strikes {
		faults = append(faults, s.report)
	}
	r := c.harness.Report(ctx, begun, faults)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.facts.Checks, c.timeline = append(r.Checks, c.facts.Checks...), append(c.timeline, r.Events...)
	for _, reason := range r.Doubts {
		c.facts.Doubts = append(c.facts.Doubts, oneLine(reason))
	}
	return r.Goals
}
