package trial

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"fermata/cmd/internal/campaign/outcome"
)

// Onward returns the way to run a trial of an exploration. The cluster is in the state that the trial from has kept,
// or in the campaign's own if that has the number 0. Only the last phase of the plan is left to do.
//
// If the cluster heals and isNew wants its state, the trial takes a checkpoint, before the checks can change anything.
// The caller must delete that if it has no use for it.
func Onward(from outcome.Trial, isNew func(outcome.Signature) bool) Way {
	return func(ctx context.Context, s Stage, o Order) (outcome.Trial, error) {
		step, start := &outcome.Step{From: from.Number, Signature: outcome.Signature{}}, from.Step
		t, err := conduct(ctx, s, o, func(c *course) (err error) {
			c.past = from.Faults
			c.inherit(start.Typed)
			c.beginHarness(ctx, start.Signature)
			load, ended := c.phase(ctx, o.Plan.Faults[len(from.Faults):])
			if ended == uncleared {
				return nil
			}
			if ended == healed && !c.hasFailed() {
				maps.Copy(step.Signature, start.Signature)
				if c.harness != nil {
					c.harness.Sign(ctx, step.Signature)
				}
				if err := c.sign(ctx, step.Signature); err != nil {
					c.doubt(oneLine("its state is unknown: " + err.Error()))
				} else if isNew(step.Signature) {
					c.keepState(ctx, step)
				}
			}
			c.finish(ctx, load)
			return nil
		})
		t.Step = step
		return t, err
	}
}

// StateLabel begins what the label of an exploration's checkpoint says.
const StateLabel = "state of trial "

func (c *course) keepState(ctx context.Context, step *outcome.Step) {
	var err error
	if step.Checkpoint, err = c.Checkpoint(ctx, StateLabel+decimal(c.order.Number)); err != nil {
		c.doubt(oneLine("its new state could not be kept: " + err.Error())) // a guest may have crashed
	}
	step.Typed = c.typedLoads(ctx)
}

// Sign returns the signature of guests that have just been prepared. Probes on the host get dir for their files.
func Sign(ctx context.Context, s Stage, dir string) (outcome.Signature, error) {
	v, signature := newVisit(ctx, s, 0, s.File.Seed, dir), outcome.Signature{}
	defer v.close()
	if err := v.openHost(ctx); err != nil {
		return nil, err
	}
	return signature, errors.Join(v.sign(ctx, signature), ctx.Err())
}

// sign enters what the consoles have shown since the rewind, and what the probes say now.
func (v *visit) sign(ctx context.Context, signature outcome.Signature) error {
	err := v.eachOutput(ctx, func(guest, line string) {
		for _, pattern := range v.File.Explore.Patterns {
			if groups := pattern.FindStringSubmatch(line); groups != nil {
				signature[guest+" "+pattern.String()] = oneLine(strings.Join(strings.Fields(strings.Join(groups[1:], " ")), " "))
			}
		}
	})
	for _, name := range v.File.Explore.Probes {
		probe := v.File.Probes[name]
		ctx, cancel := context.WithTimeout(ctx, probe.Timeout)
		found, _ := v.ask(ctx, probe) // no guest is an answer, too
		cancel()
		if delete(signature, name); len(found) > 0 {
			signature[name] = strings.Join(found, ",")
		}
	}
	return err
}

// eachLine passes on what the consoles have shown since the rewind, one guest after the other.
func (v *visit) eachLine(ctx context.Context, see func(guest, line string)) (err error) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	for _, guest := range v.Guests {
		each := &lines{see: func(line string) bool { see(guest, line); return true }}
		if _, gap, unread := v.readLog(ctx, guest, 0, false, each); gap.Incomplete {
			err = errors.Join(gap.Err(guest), err)
		} else if unread != nil {
			err = errors.Join(err, fmt.Errorf("read the console of %s: %w", guest, unread))
		}
	}
	return err
}

// eachOutput is eachLine without all that may be the echo of a typed line.
func (v *visit) eachOutput(ctx context.Context, see func(guest, line string)) error {
	readers := map[string]*echoes{}
	for _, guest := range v.Guests {
		readers[guest] = v.consoleOf(guest).keys.echoesAfter(0)
	}
	return v.eachLine(ctx, func(guest, line string) {
		if _, echo := readers[guest].strip(line); !echo && !readers[guest].keyboard.ends(line) {
			see(guest, line)
		}
	})
}

// sometimes returns the patterns of "sometimes" that a console has shown. What cannot be read has not been shown.
func (v *visit) sometimes(ctx context.Context) (shown []string) {
	if len(v.File.Sometimes) == 0 {
		return nil
	}
	_ = v.eachOutput(ctx, func(_, line string) {
		for _, pattern := range v.File.Sometimes {
			if !slices.Contains(shown, pattern.String()) && pattern.MatchString(line) {
				shown = append(shown, pattern.String())
			}
		}
	})
	return shown
}
